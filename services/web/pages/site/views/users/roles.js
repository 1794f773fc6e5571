// The roles that users and keys can have.

import {choices, translator} from "../../ui.js";

const t = await translator("users");

/** The field `role`. @param {string | null} [selected] */
export const roleChoices = selected => choices(t("Role"), "role", [
  ["none", t("No role"), t("Uses only their own and shared buckets.")],
  ["inspect", t("Inspector"), t("Also sees the status and the logs of the cluster.")],
  ["admin", t("Administrator"), t("Can change everything, and get access to all data.")],
], selected ?? "none");

/** @param {string} role */
export const roleName = role => role === "admin" ? t("Administrator") : t("Inspector");
