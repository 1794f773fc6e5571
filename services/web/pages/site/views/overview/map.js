// The map: this home, its links to the others, and what the failure of one of them would cause.

import {badge, button, classes, currentParameters, h, hint, icon, linkButton, loadModule, meter, number, relativeTime, remember, sizePart, svg, TONE_ICONS, translator, viewUrl} from "../../ui.js";
import {canChange, isMember} from "./model.js";

const t = await translator("overview");

/** @import {Child} from "../../ui/dom.js" */
/** @import {Tone} from "../../ui/messages.js" */
/** @import {ClusterNode, Home, Overview} from "./model.js" */
/** @typedef {{card: Child, label: Child, line: "up" | "down" | "absent"}} Branch A place on the map, and the link to it. */

const PARTITIONS = 256;

/** The simulated home is a parameter of the URL. @param {Overview} overview @param {() => void} redraw */
export function homeMap(overview, redraw) {
  const members = overview.nodes.filter(isMember), homes = overview.homes.filter(home => members.some(node => node.zone === home.zone));
  const own = homes.find(home => home.nodes.includes(overview.node)), failed = homes.find(home => home.online && home.zone === currentParameters().fail);
  /** @param {Home} [home] */
  const simulate = home => {
    remember({fail: home?.zone});
    redraw();
    if (home) document.querySelector(".what-if")?.scrollIntoView({block: "nearest"});
  };
  const cardOf = (/** @type {Home} */ home) => homeCard(home, overview, failed, () => simulate(home === failed ? undefined : home));
  /** @type {Branch[]} */
  const branches = homes.filter(home => home !== own).map(home => ({
    card: cardOf(home), label: linkLabel(home, overview), line: !home.online ? "down" : failed === home || (failed && failed === own) ? "absent" : "up",
  }));
  if (!branches.length) branches.push(...suggestions(overview));
  const y = (/** @type {number} */ index) => (index + .5) / branches.length * 100;
  return h("section", {class: "card flush map-card"},
    h("div", {class: "map"}, h("h2", {class: "visually-hidden"}, t("Homes")),
      h("div", {class: "map-own"}, own && cardOf(own)),
      h("div", {class: "map-branches"},
        svg("svg", {class: "map-links", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true},
          branches.map(({line}, index) => svg("path", {class: line, d: `M0 50C32 50 14 ${y(index)} 52 ${y(index)}H100`}))),
        branches.map(({card, label, line}) => h("div", {class: `map-branch ${line}`}, h("div", {class: "map-label"}, label), card)))),
    h("div", {class: "what-if", "aria-live": "polite"}, failed ? simulation(failed, overview, () => simulate()) : outlook(homes)));
}

/** A house, whose windows are lit while it is online. */
const house = () => svg("svg", {class: "house", viewBox: "0 0 44 44", "aria-hidden": true},
  svg("path", {class: "house-wall", d: "M8 20L22 8l14 12v17q0 2-2 2H10q-2 0-2-2z"}),
  svg("path", {class: "house-roof", d: "M4 22L22 6.5 40 22M31 13.5V8"}),
  svg("path", {class: "house-window", d: "M13 23h7v7h-7zM25 23h6v15h-6z"}));

/** @param {Home} home @param {Overview} overview @param {Home | undefined} failed @param {() => void} toggle */
function homeCard(home, overview, failed, toggle) {
  const nodes = overview.nodes.filter(node => isMember(node) && node.zone === home.zone), isFailed = home === failed;
  const arriving = failed?.if_lost.applications.filter(one => one.nodes.some(node => home.nodes.includes(node))) ?? [];
  const simulate = h("button", {type: "button", class: "home-simulate", onclick: toggle, "aria-pressed": String(isFailed), "aria-label": t("What if {} fails?", home.zone)});
  return h("div", {class: classes("home", !home.online && "offline", isFailed && "simulated")},
    h("div", {class: "home-header"}, house(), h("div", {}, h("h3", {}, home.zone), h("small", {}, share(nodes, overview))),
      !home.online ? badge(t("Offline"), "bad") : isFailed ? badge(t("Simulated"), "warn") : home.nodes.includes(overview.node) && badge(t("Here"), "info")),
    nodes.map(nodeLine),
    home.applications.length + arriving.length > 0 && h("div", {class: "home-applications"},
      home.applications.map(name => h("span", {class: "chip"}, icon("apps"), name)),
      arriving.map(({name}) => h("span", {class: "chip arriving"}, icon("arrow"), t("{} could move here", name)))),
    home.online && simulate);
}

/** How much of the data a home stores. @param {ClusterNode[]} nodes @param {Overview} overview */
function share(nodes, {copies}) {
  if (nodes.some(node => node.partitions === null)) return "";
  const part = nodes.reduce((sum, node) => sum + (node.partitions ?? 0), 0) / PARTITIONS;
  if (part >= 1) return copies === 1 ? t("All the data") : t("A full copy");
  return part ? t("{} % of the data", Math.round(part * 100)) : t("No data yet");
}

/** @param {ClusterNode} node */
const nodeLine = ({node, online, disk_bytes: total, used_bytes: used}) => h("div", {class: "home-node"},
  h("span", {}, icon("server"), node),
  !online ? h("small", {class: "bad"}, t("No answer")) : Boolean(total) && [
    h("small", {}, t("{} free", sizePart((total ?? 0) - (used ?? 0), total ?? null))), meter(t("Disk of {}", node), used ?? 0, total ?? 0),
  ]);

/** The best link to a node of this home. @param {Home} home @param {Overview} overview */
function linkLabel(home, {links}) {
  const working = links.filter(link => home.online && home.nodes.includes(link.to) && link.path !== "none");
  const [best] = working.toSorted((a, b) => (a.round_trip_ms ?? 0) - (b.round_trip_ms ?? 0));
  if (!best) return h("span", {class: "bad"}, t("No link"));
  const ms = best.round_trip_ms ?? 0, time = `${number(ms < 10 ? ms : Math.round(ms))}\u00a0ms`;
  return h("span", {title: t("Round-trip time")}, best.relay ? t("{} via {}", time, best.relay) : time);
}

/** What a single home could be linked to. @param {Overview} overview @returns {Branch[]} */
function suggestions({last_backup_ms: backupMs}) {
  /** @param {import("../../ui/icons.js").IconName} name @param {string} title @param {Child} text @param {Child} [start] */
  const place = (name, title, text, start) => h("div", {class: classes("home", (name === "plus" || !backupMs) && "missing")},
    h("div", {class: "home-header"}, h("span", {class: "emblem tone-neutral"}, icon(name)), h("div", {}, h("h3", {}, title), h("small", {}, text))), start);
  const invite = button(t("Invite a home"), async () => (await loadModule(() => import("../cluster/invite.js"))).openInvitation(), {small: true});
  return [
    {
      card: place("archive", t("Backup"), backupMs ? relativeTime(backupMs) : t("None yet"),
        linkButton(t("See the backups"), viewUrl("cluster", {tab: "backups"}), {small: true})),
      label: null, line: backupMs ? "up" : "absent",
    },
    {card: place("plus", t("Another home"), t("With three homes, any one can fail."), canChange() && invite), label: null, line: "absent"},
  ];
}

/** @param {Tone} tone @param {Child} title @param {Child} [text] */
const outcomeLine = (tone, title, text) => h("li", {class: `tone-${tone}`}, icon(TONE_ICONS[tone]), h("div", {}, h("strong", {}, title), text && h("small", {}, text)));

/** The worst consequence for each home. @param {Home[]} homes */
function outlook(homes) {
  /** @param {Home} home @returns {[Tone, string]} */
  const worst = ({online, if_lost: {data, store, sites, applications, offline}}) => {
    if (data === "lost" || applications.some(one => one.outcome === "lost")) return ["bad", t("Data would be lost")];
    if (!online) return ["neutral", t("Already offline")];
    if (store === "stops") return ["warn", t("The store would stop")];
    if (data === "unknown" || store === "unknown") return ["neutral", t("Not known")];
    if (sites === "stop" || applications.some(one => one.outcome === "stops")) return ["warn", t("Sites or applications would stop")];
    if (offline.length > 0) return ["warn", t("The console or backups would stop")];
    return sites === "unknown" ? ["neutral", t("Not known")] : ["good", t("Everything would keep working")];
  };
  return [
    h("div", {}, h("h2", {}, t("What if a home fails?")), hint(t("Select a home on the map to see the consequences."))),
    h("ul", {}, homes.map(home => outcomeLine(worst(home)[0], home.zone, worst(home)[1]))),
  ];
}

/** @param {Home} home @param {Overview} overview @param {() => void} end */
function simulation({zone, if_lost: {data, store, sites, console: webConsole, backups, applications, offline}}, {last_backup_ms: backupMs}, end) {
  /** @type {Record<string, [Tone, string]>} */
  const outcomes = {
    safe: ["good", t("Nothing would be lost")], lost: ["bad", t("Data would be lost")], unknown: ["neutral", t("Not known")],
    works: ["good", t("Would keep working")], work: ["good", t("Would stay online")], stops: ["warn", t("Would stop")], stop: ["warn", t("Would go offline")],
  };
  const line = (/** @type {string} */ name, /** @type {string} */ outcome) => outcomeLine(outcomes[outcome][0], name, outcomes[outcome][1]);
  return [
    h("div", {}, h("h2", {}, t("If {} fails", zone)), hint(t("This is only a simulation."))),
    h("ul", {}, line(t("Your files"), data),
      data === "lost" && outcomeLine(backupMs ? "info" : "bad", t("Backup"), backupMs ? relativeTime(backupMs) : t("There is none to restore from")),
      line(t("The store"), store), sites && line(t("Web sites"), sites),
      webConsole && line(t("The console"), webConsole), backups && line(t("The backup schedule"), {work: "works", stop: "stops", unknown: "unknown"}[backups]),
      applications.map(({name, outcome, nodes}) => outcome === "restarts" ? outcomeLine("good", name, t("Would restart on {}", nodes.toSorted().join(t(" or ")))) : line(name, outcome))),
    offline.length > 0 && hint(t("The recommendations below say how to prevent this.")),
    button(t("End the simulation"), end, {small: true}),
  ];
}
