// The user's own share links.

import {me} from "../session.js";
import {pageHeader, translator} from "../ui.js";
import {linksCard} from "./links/list.js";

const t = await translator("links");

export default async function () {
  return [
    pageHeader(t("Links"), {description: t("Anyone who has one of these links can read its file or folder, without an account.")}),
    await linksCard(me().name, false),
  ];
}
