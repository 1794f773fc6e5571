// Installs an application, or a new version of one: the recipe or the source, the review of its rights, the installation.

import {command, commandWithFile} from "../session.js";
import {card, checkbox, choices, emptyState, field, fill, flatten, form, h, hint, link, linkButton, navigate, pageHeader, stack, textArea, toast, translator, viewUrl} from "../ui.js";
import {follow} from "./applications/jobs.js";
import {rightList} from "./applications/model.js";
import {answerOptions, loadInstalled, loadRecipe, notes, questionFields, recipeList} from "./applications/recipes.js";
import {allows, howToAllow, runInstead} from "./overview/model.js";

const t = await translator("applications");

/** @import {Values} from "../ui/forms.js" */
/** @import {Child} from "../ui/dom.js" */
/**
 * @typedef {object} Source
 * @property {Child} fields
 * @property {(values: Values) => Child[]} shown The arguments of `app install`, without secret answers.
 * @property {(values: Values, flag: string) => Promise<any>} run
 */

/** A signed command has at most 32 KiB, with its other fields. */
const COMPOSE_BYTES_MAX = 28 * 1024;
const OPTIONAL = {required: false}, NUMBER = {...OPTIONAL, type: "number", min: 1};

/** `name`: the application to change. `recipe` or `source`: the choice from the list. @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({name, recipe: chosen, source}) {
  const parents = [link(t("Applications"), "applications")], title = name ? t("Change {}", name) : t("Install an application");
  if (name) parents.push(link(name, "application", {name}));
  else if (chosen || source) parents.push(link(title, "install"));
  if (!allows("applications")) {
    return [pageHeader(title, {parents}), card({title: t("The console may not install applications yet"), icon: "lock", description: t("This protects the node if a key is stolen.")},
      runInstead("trousseau app install --recipe NAME"), howToAllow("applications"))];
  }
  if (name && chosen) return [pageHeader(title, {parents}), await changeAnswers(name)];
  if (name) return [pageHeader(title, {parents, description: t("Give its image or Compose file again. Its data stays, and empty options keep their values.")}), twoSteps(ownSource(name, null))];
  if (!chosen && !source) return [pageHeader(title, {parents, description: t("A recipe asks only for what it cannot generate.")}), await recipeList()];
  const {copies, zones} = await command("placement"), storage = copies >= 3 && zones >= 3 && choices(t("Its data"), "storage", [
    ["--replicated", t("Replicated"), t("It restarts in another home if this one fails.")],
    ["--local", t("On this node only"), t("Faster, but it needs its own backups.")],
  ]);
  if (!chosen) return [pageHeader(t("Your own Compose file"), {parents}), twoSteps(ownSource(undefined, storage))];
  const recipe = await loadRecipe(chosen);
  return [pageHeader(recipe.title, {parents, description: recipe.description}), twoSteps(recipeSource(recipe, storage))];
}

/** Without `--yes`, answers that need other rights fail, and the error lists these. @param {string} name */
async function changeAnswers(name) {
  const recipe = await loadInstalled(name), progress = h("div", {class: "stack"});
  /** @param {Values} values @param {boolean} isShown */
  const words = (values, isShown) => flatten(["app", "set", name, answerOptions(recipe, values, isShown), values.yes]).map(String);
  return h("div", {class: "columns"},
    card({title: t("Answers"), description: t("Its data stays, and an empty password keeps its value.")}, recipe.questions.length === 0 ? hint(t("Its recipe has no questions.")) : form(t("Change"), {
      fields: [questionFields(recipe), checkbox(t("Accept a change of its rights, and the loss of its previous version"), "yes", {value: "--yes"}), progress],
      args: values => ["trousseau", words(values, true)],
      run: async values => follow(await command(...words(values, false)), progress),
      finish: () => progress.isConnected && navigate("application", {name}),
    })),
    recipe.notes && card({title: t("Notes of its recipe")}, notes(recipe.notes)));
}

/** @param {import("./applications/recipes.js").Recipe} recipe @param {Child} storage @returns {Source} */
function recipeSource(recipe, storage) {
  // Without `--name`, the node refuses to replace an unrelated application.
  /** @param {Values} values @param {boolean} isShown */
  const words = (values, isShown) => flatten([
    `--recipe=${recipe.name}`, values.name !== recipe.name && `--name=${values.name}`, values.storage, answerOptions(recipe, values, isShown),
  ]).map(String);
  return {
    fields: [field(t("Name"), "name", {value: recipe.name}), questionFields(recipe), storage],
    shown: values => words(values, true),
    run: (values, flag) => command("app", "install", ...words(values, false), flag),
  };
}

/** @param {string | undefined} name @param {Child} storage @returns {Source} */
const ownSource = (name, storage) =>
  ({fields: fields(name, storage), shown: values => [isImage(values) ? values.source : "compose.yaml", options(values)], run});

/** @param {Source} kind */
function twoSteps(kind) {
  const review = h("div", {class: "stack", "aria-live": "polite", tabindex: -1});
  const reset = () => fill(review, emptyState("shield", t("Nothing is installed before you agree"), t("The review lists everything that the application will be allowed to do.")));
  const source = form(t("Review its rights"), {
    fields: kind.fields,
    run: values => kind.run(values, "--dry-run").then(started => follow(started, h("div", {}))),
    finish(job, values) {
      fill(review, confirmation(job, kind, values, source));
      source.querySelector("[type=submit]")?.classList.remove("primary");
      review.focus();
    },
  });
  // A review is valid only for what was reviewed.
  source.addEventListener("input", () => {
    reset();
    source.querySelector("[type=submit]")?.classList.add("primary");
  });
  reset();
  return h("div", {class: "columns"}, card({title: t("1. Describe it")}, source), card({title: t("2. Review and install")}, review));
}

/** @param {string | undefined} name @param {Child} storage */
const fields = (name, storage) => [
  textArea(t("Compose file or image"), "source", "", {rows: 7, wrap: "off", placeholder: "nginx:latest"},
    t("Paste the text of a Compose file, or type the name of an image.")),
  h("div", {class: "field-pair"},
    field(t("Name"), "name", {value: name, readonly: Boolean(name), placeholder: "wiki"}),
    field(t("Site (optional)"), "site", OPTIONAL, t("Serves it to all visitors as the site with this name. Separate several with spaces."))),
  storage,
  field(t("Groups that may log in (optional)"), "login", OPTIONAL, t("Their users log in with their account here. Separate several with spaces.")),
  checkbox(t("Admit only these users to its site"), "require-login", {value: "--require-login"}),
  checkbox(t("Let it connect to the internet"), "internet", {value: "--internet"}),
  h("details", {}, h("summary", {}, t("More options")), stack(
    textArea(t("Environment variables"), "env", "", {...OPTIONAL, rows: 3, placeholder: "NAME=value"}, t("One on each line.")),
    h("div", {class: "field-pair"},
      field(t("Listen at"), "listen", {...OPTIONAL, placeholder: "0.0.0.0:8080"}), field(t("Its main port"), "port", NUMBER),
      field(t("Memory limit"), "memory", {...OPTIONAL, placeholder: "512MiB"}), field(t("Disk limit"), "disk", {...OPTIONAL, placeholder: "10GiB"}),
      field(t("A bucket that it may use"), "bucket", OPTIONAL), field(t("An application that it may use"), "use", OPTIONAL),
      field(t("Where a login returns"), "login-redirect", {...OPTIONAL, placeholder: "/oauth2/callback"}),
      field(t("Paths that need no login"), "login-exempt", OPTIONAL), field(t("Groups that it sees with LDAP"), "ldap", OPTIONAL)),
    checkbox(t("Let it complete logins without its secret"), "login-public", {value: "--login-public"}))),
];

/** The name of an image is one word. @param {Values} values */
const isImage = ({source}) => /^\w\S*$/.test(source);

/** @param {Values} values */
function options(values) {
  const variables = values.env.split("\n").filter(line => line.trim());
  const repeated = ["site", "listen", "login", "login-redirect", "login-exempt", "ldap"]
    .map(name => values[name].split(/,?\s+/).map(one => one && `--${name}=${one}`));
  const named = ["name", "port", "memory", "disk", "bucket", "use"].map(name => values[name] && `--${name}=${values[name]}`);
  const flags = ["storage", "internet", "require-login", "login-public"].map(name => values[name]);
  return flatten([named, repeated, flags, variables.map(line => `--env=${line.trim()}`)]).map(String);
}

/** @param {Values} values @param {string} flag */
function run(values, flag) {
  if (isImage(values)) return command("app", "install", values.source, ...options(values), flag);
  if (new Blob([JSON.stringify(values)]).size > COMPOSE_BYTES_MAX) {
    throw new Error(t("The console accepts Compose files of at most 28 KiB. Remove its comments, or use `trousseau app install`."));
  }
  return commandWithFile(`${values.source}\n`, "app", "install", ...options(values), flag);
}

/** @param {import("./applications/jobs.js").Job} job @param {Source} kind @param {Values} values @param {HTMLElement} source The form, which is locked during the installation. */
function confirmation({result: {name, permissions, new_buckets: buckets}, warnings = []}, kind, values, source) {
  const progress = h("div", {class: "stack"});
  return [
    h("h3", {}, t("{} will be allowed to:", name)), rightList(permissions),
    buckets.map((/** @type {string} */ bucket) => h("p", {}, t("The installation creates the bucket {}.", bucket))),
    hint(t("It cannot access other files, or other devices on your network.")),
    warnings.length > 0 && h("pre", {class: "output", lang: "en", tabindex: 0}, warnings.join("\n")),
    form(t("Install"), {
      fields: progress, args: () => ["trousseau", "app", "install", kind.shown(values)],
      async run() {
        source.inert = true;
        return kind.run(values, "--yes").then(started => follow(started, progress)).finally(() => { source.inert = false; });
      },
      finish({result}) {
        toast(t("{} is installed", name));
        if (!progress.isConnected) return;
        if (!result?.notes) return navigate("application", {name});
        const next = linkButton(t("Open {}", name), viewUrl("application", {name}), {kind: "primary"});
        source.closest(".columns")?.replaceWith(card({title: t("Notes of its recipe"), actions: next}, notes(result.notes)));
        next.focus();
      },
    }),
  ];
}
