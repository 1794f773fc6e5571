// The shell of the web console: login, navigation, and the view that the URL selects.

import {button, errorMessage, field, fill, form, h, t, tabs, viewUrl} from "./elements.js";
import {command, isAdmin, logIn, session} from "./session.js";

const root = document.documentElement, main = document.querySelector("main");
const BUCKET_VIEWS = ["files", "object", "settings"];
let latestRender = 0;

/** The views that this key may use. Each is a module in `views` that exports a render function. */
function availableViews() {
  if (!session.me) return [];
  const isOperator = session.me.role;
  return [
    isOperator && ["status", t("Status")], ["buckets", t("Buckets")], isAdmin() && ["keys", t("Keys")],
    isOperator && ["cluster", t("Cluster")], isOperator && ["processes", t("Processes")], isOperator && ["logs", t("Logs")],
  ].filter(Boolean);
}

function login() {
  return h("section", {class: "narrow"}, h("h1", {}, t("Log in")), isSecureContext ? [
    form(t("Log in"), {
      fields: [
        field(t("Access key"), "key", {autocomplete: "username"}),
        field(t("Secret key"), "secret", {type: "password", autocomplete: "current-password"}),
      ],
      run: ({key, secret}) => logIn(key, secret),
      finish: show,
    }),
    h("small", {}, t("The secret key never leaves this tab. Operators can get the first key with "), h("code", {}, "trousseau first-key")),
  ] : h("p", {}, t("Logging in requires HTTPS or localhost. Start the node with --https.")));
}

function header(view) {
  const {me} = session, current = BUCKET_VIEWS.includes(view) ? "buckets" : view;
  const [lang, name] = root.lang === "fr" ? ["en", "English"] : ["fr", "Français"];
  return [
    h("strong", {}, "Trousseau"), me && h("small", {}, `${me.name} · ${me.node} · ${me.version}`),
    tabs(t("Pages"), availableViews().map(([id, label]) => [label, viewUrl(id), id === current])),
    h("button", {lang, onclick: () => { root.lang = lang; show(); }}, name),
    me && button(t("Log out"), () => location.replace("/")),
  ];
}

async function load(view, parameters) {
  session.me = await command("whoami");
  return (await import(`./views/${view}.js`)).default(parameters);
}

async function show() {
  const render = ++latestRender, parameters = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  const views = [...availableViews().map(([view]) => view), ...BUCKET_VIEWS];
  const view = views.includes(parameters.view) ? parameters.view : views[0];
  main.ariaBusy = "true";
  const content = session.me ? await load(view, parameters).catch(errorMessage) : login();
  if (render !== latestRender) return;
  fill(document.querySelector("header"), header(view));
  fill(main, content);
  main.ariaBusy = "false";
  document.title = `${main.querySelector("h1")?.textContent ?? ""} · Trousseau`;
  main.focus({preventScroll: true});
}

root.lang = navigator.language.startsWith("fr") ? "fr" : "en";
addEventListener("hashchange", show);
addEventListener("refresh", show);
// A file that is dropped outside the drop zone would replace this page, and end the session.
for (const kind of ["dragover", "drop"]) addEventListener(kind, event => event.preventDefault());
show();
