// The design system of the console. A page imports its components from here, except for the larger
// ones that few pages need: `ui/data-table.js` and `ui/chart.js`. `docs/internals/console.md` shows how
// to add a page.

export * from "./ui/buttons.js";
export * from "./ui/copy.js";
export * from "./ui/dialogs.js";
export * from "./ui/dom.js";
export * from "./ui/format.js";
export * from "./ui/forms.js";
export * from "./ui/icons.js";
export * from "./ui/layout.js";
export * from "./ui/messages.js";
export * from "./ui/navigation.js";
export {plural, translator} from "./ui/translation.js";
