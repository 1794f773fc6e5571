// The list of recipes, the form with the questions of one, and its notes.

import {command} from "../../session.js";
import {avatar, emblem, errorMessage, field, h, hint, stylesheet, translator, viewUrl} from "../../ui.js";
import {tile} from "../../ui/tile.js";
import {language} from "../../ui/translation.js";
import {follow} from "./jobs.js";

const t = await translator("applications");
await stylesheet("buckets");

/** @typedef {{name: string, text: string, fr: string | null, default: string | null, secret: boolean}} Question */
/** @typedef {{name: string, title: string, description: string, fr: {title?: string, description?: string}}} Summary */
/** @typedef {Summary & {questions: Question[]}} Recipe */

/** The result of a command of `app` that only reads. @param {string[]} words */
const read = async (...words) => (await follow(await command("server", "app", ...words), h("div", {}))).result;

/** @template {Summary} T @param {T} recipe @returns {T} */
const translated = recipe => language() === "fr" ? {...recipe, ...recipe.fr} : recipe;

/** @param {string} name @returns {Promise<Recipe>} */
export const loadRecipe = async name => translated(await read("recipe", "show", "--", name));

/** The recipe of an application, with the present answers as defaults. @param {string} application @returns {Promise<Recipe & {notes: string}>} */
export async function loadInstalled(application) {
  const {recipe, questions, answers, notes: text} = await read("show", "--", application);
  const answered = questions.map((/** @type {Question} */ one) => ({...one, default: answers[one.name] ?? ""}));
  return {name: recipe, title: recipe, description: "", fr: {}, questions: answered, notes: text};
}

export async function recipeList() {
  // It fails while another command runs.
  const [recipes, error] = await read("recipe", "list").then(all => [all, null], failure => [[], errorMessage(failure)]);
  const tiles = recipes.map(translated).map((/** @type {Summary} */ {name, title, description}) =>
    tile(avatar(title), title, viewUrl("install", {recipe: name}), description));
  return [
    error,
    h("ul", {class: "tiles"}, tiles, tile(emblem("edit"), t("Your own Compose file"), viewUrl("install", {source: "own"}), t("Or any container image."))),
    hint(t("To list your own recipes here, run:"), " ", h("code", {lang: "en"}, "trousseau app recipe add DIRECTORY")),
  ];
}

/** The node fills in a default that depends on other answers. @param {Question} question */
const initial = question => question.default?.includes("${") ? "" : question.default ?? "";

/** @param {Recipe} recipe */
export const questionFields = ({questions}) => questions.map(question =>
  field((language() === "fr" && question.fr) || question.text, `env-${question.name}`, {
    required: question.default === null, value: initial(question), placeholder: question.default || undefined,
    ...question.secret && {type: "password", autocomplete: "new-password"},
  }));

/**
 * The options for the answers. `isShown` hides the secret ones.
 * @param {Recipe} recipe @param {import("../../ui/forms.js").Values} values @param {boolean} isShown
 */
export const answerOptions = ({questions}, values, isShown) => questions.map(question => {
  const answer = values[`env-${question.name}`];
  return (answer || initial(question)) && `--env=${question.name}=${isShown && question.secret ? "…" : answer}`;
});

/** @param {string} text */
export const notes = text => h("pre", {class: "output notes", lang: "en", tabindex: 0}, text);
