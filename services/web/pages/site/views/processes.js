// @ts-nocheck
// The capability graph: each process, its descriptors, and everything that it can reach.

import {errorMessage, field, fill, form, h, live, nodeMessage, section, t, table} from "../elements.js";
import {command} from "../session.js";

export default async function () {
  let processes = await command("caps"), selected = [];
  const result = h("div", {"aria-live": "polite"}), diagram = h("div", {}), finish = reach => fill(result, reachability(reach));
  const draw = () => {
    const focused = diagram.contains(document.activeElement) && document.activeElement.textContent;
    fill(diagram, graph(processes, selected, select));
    [...diagram.querySelectorAll("g")].find(node => node.textContent === focused)?.focus({preventScroll: true});
  };
  function select(process) {
    selected = selected.length === 1 ? [selected[0], process.name] : [process.name];
    draw();
    if (selected.length === 1) fill(result, capabilities(process));
    else command("caps", "--can", ...selected).then(finish, error => fill(result, errorMessage(error)));
  }
  const comparison = await live(5, async () => {
    processes = await command("caps");
    draw();
    return table([t("Process"), t("Descriptors"), t("Allowed system calls"), t("Undeclared descriptors")], processes.map(process => [
      process.name, process.descriptors, process.seccomp ? process.allowed_calls : "–",
      h("span", {class: process.alarm ? "bad" : "good"}, process.unexplained.join(", ") || t("none")),
    ]));
  });
  return [
    h("h1", {}, t("Processes")),
    section(t("Can A reach B?"), h("p", {}, t("Select a process to see its capabilities. Then select a second one to check whether the first can reach it.")), diagram, result,
      form(t("Check"), {
        fields: [field("A", "from", {placeholder: "pages"}), field("B", "to", {placeholder: "metadata:keys"})],
        args: ({from, to}) => ["trousseau", "caps", "--can", from, to],
        finish,
      })),
    section(t("Declared and open descriptors"), comparison),
  ];
}

function graph(processes, selected, select) {
  const isNarrow = innerWidth < 640, [width, height] = isNarrow ? [320, 25 * processes.length + 25] : [860, 520];
  const positions = new Map(processes.map(({name}, index) => {
    if (isNarrow) return [name, [index % 2 ? width - 58 : 58, 25 + 25 * index]];
    const angle = 2 * Math.PI * index / processes.length;
    return [name, [width / 2 + (width / 2 - 60) * Math.sin(angle), height / 2 - (height / 2 - 22) * Math.cos(angle)]];
  }));
  const lines = ({name, calls}) => calls.map(call => positions.get(call.split(":")[0])).filter(Boolean).map(([x2, y2]) => {
    const [x1, y1] = positions.get(name);
    return h("line", {x1, y1, x2, y2, class: name === selected[0] && "chosen"});
  });
  const box = process => h("g", {
    transform: `translate(${positions.get(process.name)})`, class: process.alarm && "bad",
    role: "button", tabindex: 0, "aria-pressed": String(selected.includes(process.name)),
    onclick: () => select(process),
    onkeydown(event) {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      select(process);
    },
  }, h("rect", {x: -52, y: -17, width: 104, height: 34, rx: 8}), h("text", {y: 5}, process.name));
  return h("svg", {class: "graph", viewBox: `0 0 ${width} ${height}`}, processes.map(lines), processes.map(box));
}

const capabilities = ({name, declared, calls, outside, actual}) => [
  h("h3", {}, name),
  [[t("Declared"), declared], [t("Can call"), [...calls, ...outside]], [t("Open descriptors"), actual]]
    .map(([label, list]) => h("p", {}, h("strong", {}, label), " ", h("code", {}, list.join(", ") || t("none")))),
];

function reachability({from, to, can, path, reachable}) {
  if (can) return [h("h3", {}, t("{} can reach {}", from, to)), h("ol", {}, path.map(step => h("li", {}, nodeMessage(step))))];
  const contained = reachable.filter(target => target.startsWith(`${to}:`)).join(", ");
  return [
    h("h3", {}, contained ? t("{} can reach {}", from, contained) : t("{} can never reach {}", from, to)),
    h("p", {}, t("It can reach only: "), h("code", {}, reachable.join(", "))),
  ];
}
