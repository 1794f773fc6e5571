// The entry point of `/s/TOKEN`, the page of a share link. It never loads the login that this browser has stored.

import {session} from "./session.js";
import {shell} from "./shell.js";
import {currentParameters, fill} from "./ui.js";
import {failure, visit} from "./views/links/visit.js";

const header = /** @type {HTMLElement} */ (document.querySelector("#shell"));
const main = /** @type {HTMLElement} */ (document.querySelector("main"));
let latestRender = 0;

async function show() {
  const thisRender = ++latestRender;
  main.ariaBusy = "true";
  // Each view opens the link again, because it can end at any time.
  session.me = null;
  fill(header, shell({view: "link"}));
  const content = await visit(location.pathname.split("/")[2], currentParameters().path ?? "").catch(failure);
  if (thisRender !== latestRender) return;
  fill(main, content);
  main.ariaBusy = "false";
  document.title = `${main.querySelector("h1")?.textContent ?? ""} · Trousseau`;
  scrollTo(0, 0);
  main.focus({preventScroll: true});
}

document.body.id = "visitor";
addEventListener("hashchange", show);
addEventListener("refresh", show);
show();
