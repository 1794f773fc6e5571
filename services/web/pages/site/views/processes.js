// The processes of this node: what each one holds, and everything that it can reach.

import {command, me} from "../session.js";
import {
  badge, card, classes, errorMessage, facts, field, fill, form, h, hint, linkButton, menu, nodeMessage, notice, pageHeader, size, stack, styled, svg,
  table, translator, viewUrl,
} from "../ui.js";
import {watch} from "../ui/watch.js";
import {canChange, commandButton} from "./overview/model.js";

const t = await translator("processes");

/**
 * @typedef {{name: string, alarm: boolean, descriptors: number, seccomp: number, allowed_calls: number}
 *   & Record<"declared" | "calls" | "outside" | "actual" | "unexplained", string[]>} Process
 */
/** @typedef {{name: string, state: string, memory_kb: number | null, restarts: number, last_reason: string}} Service */
/** @typedef {{from: string, to: string, can: boolean, path: string[], reachable: string[]}} Reach */

export default async function () {
  /** @type {string[]} */
  let selected = [];
  const result = h("div", {class: "stack", "aria-live": "polite"}, hint(t("Select a process to see its capabilities. Then select a second one to check whether the first can reach it.")));
  const finish = (/** @type {Reach} */ reach) => fill(result, reachability(reach));
  const panel = h("div", {class: "stack", "data-key": "panel"}, result, h("details", {}, h("summary", {}, t("Check by name")), stack(form(t("Check"), {
    fields: h("div", {class: "field-pair"}, field(t("From"), "from", {placeholder: "pages"}), field(t("To"), "to", {placeholder: "metadata:keys"})),
    args: ({from, to}) => ["trousseau", "caps", "--can", from, to], finish,
  }))));
  /** @returns {Promise<[Process[], Service[]]>} */
  const load = () => Promise.all([command("caps"), command("services")]);
  let isFirst = true;
  const content = await watch(5, load, ([processes, services], redraw) => {
    /** @param {Process} process */
    const select = process => {
      selected = selected.length === 1 && selected[0] !== process.name ? [selected[0], process.name] : [process.name];
      redraw();
      if (selected.length === 1) fill(result, capabilities(process));
      else command("caps", "--can", ...selected).then(finish, error => fill(result, errorMessage(error)));
    };
    const side = isFirst ? panel : h("div", {"data-key": "panel"});
    isFirst = false;
    return [
      card({title: t("Can A reach B?"), description: t("A line is a call that a manifest allows. All other calls are impossible.")},
        h("div", {class: "graph-layout"}, graph(processes, selected, select), side)),
      card({title: t("Sandboxes"), description: t("What each process holds, compared with its manifest."), flush: true}, comparison(processes, services)),
    ];
  });
  return [pageHeader(t("Processes"), {description: t("Each service of {} runs in its own sandbox.", me().node)}), content];
}

/** A ring; on a phone, two columns. @param {Process[]} processes @param {string[]} selected @param {(process: Process) => void} select */
function graph(processes, selected, select) {
  const {length} = processes, half = Math.floor(length / 2);
  // The heights are evenly spaced, so that no two labels overlap.
  const positions = new Map(processes.map(({name}, index) => {
    const side = index <= half ? 1 : -1, y = index <= half ? index / Math.max(1, half) : (length - index) / (length - half);
    return [name, [50 + side * 50 * Math.sin(Math.PI * y) ** .6, 100 * y].map(value => Math.round(value * 10) / 10)];
  }));
  const callees = (/** @type {Process} */ process) =>
    [...new Set(process.calls.map(call => call.split(":")[0]))].filter(name => name !== process.name && positions.has(name));
  const chosen = processes.find(({name}) => name === selected[0]);
  const lines = (/** @type {Process} */ process) => callees(process).map(name =>
    svg("path", {d: `M${positions.get(process.name)}Q50 50 ${positions.get(name)}`, class: process === chosen && "chosen"}));
  return styled(h("div", {class: "graph"},
    svg("svg", {viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true}, processes.filter(one => one !== chosen).map(lines), chosen && lines(chosen)),
    processes.map(process => {
      const [x, y] = positions.get(process.name) ?? [], isCallee = chosen && callees(chosen).includes(process.name);
      return styled(h("button", {
        type: "button", class: classes("button small", process.alarm && "danger", isCallee && "callee"),
        "aria-pressed": String(selected.includes(process.name)), onclick: () => select(process),
      }, process.name), {left: `${x}%`, top: `${y}%`});
    })), {"--count": length});
}

/** @param {Process[]} processes @param {Service[]} services */
function comparison(processes, services) {
  const names = [...new Set([...services, ...processes].map(({name}) => name))];
  const headers = [t("Process"), t("State"), t("Memory"), t("Restarts"), t("Descriptors"), t("System calls"), t("Undeclared"), t("Actions")];
  return table(headers, names.map(name => {
    const process = processes.find(one => one.name === name), {state = "ready", memory_kb, restarts, last_reason} = services.find(one => one.name === name) ?? {};
    return [
      name,
      state === "ready" ? badge(t("Running"), "good") : state === "idle" ? badge(t("Idle")) : h("span", {lang: "en", title: last_reason}, badge(state, "warn")),
      memory_kb ? size(memory_kb * 1024) : "", restarts, process?.descriptors, process?.seccomp ? process.allowed_calls : "",
      process && h("span", {class: process.alarm && "bad"}, process.unexplained.join(", ") || t("None")),
      menu(t("Actions for {}", name), () => [
        linkButton(t("See its log"), viewUrl("logs", {log: "processes", service: name}), {icon: "list"}),
        // The answer to the command passes through the last two.
        canChange() && !["init", "console", "pages"].includes(name)
          && commandButton(t("Restart"), ["restart", name], {icon: "refresh", description: t("Its clients wait until it is ready again.")}),
      ], {icon: "more", iconOnly: true, kind: "quiet", small: true}),
    ];
  }));
}

/** @param {string[]} items */
const list = items => items.length ? h("code", {}, items.join(", ")) : t("None");

/** @param {Process} process */
const capabilities = ({name, declared, calls, outside, actual}) => [
  h("h3", {}, name), facts([[t("Can call"), list([...calls, ...outside])], [t("Declared"), list(declared)]]),
  h("details", {}, h("summary", {}, t("Open descriptors")), h("pre", {class: "output", tabindex: 0}, actual.join("\n"))),
  hint(t("Select a second process to check whether {} can reach it.", name)),
];

/** @param {Reach} reach */
function reachability({from, to, can, path, reachable}) {
  if (can) return [notice("info", h("strong", {}, t("{} can reach {}", from, to))), h("ol", {}, path.map(step => h("li", {}, nodeMessage(step))))];
  const contained = reachable.filter(target => target.startsWith(`${to}:`)).join(", ");
  return [
    notice(contained ? "info" : "good", h("strong", {}, contained ? t("{} can reach {}", from, contained) : t("{} can never reach {}", from, to))),
    facts([[t("It can reach only"), list(reachable)]]),
  ];
}
