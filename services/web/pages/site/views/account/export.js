// Downloads the user's own data, in the layout of `trousseau user export`.

import {command} from "../../session.js";
import {card, translator} from "../../ui.js";
import {longAction} from "../files/actions.js";
import {saveArchives, sourcesOf} from "../files/download.js";
import {objectsBelow} from "../files/listing.js";

const t = await translator("links");

/** @param {string} user @param {import("../files/operations.js").Progress} progress */
async function download(user, progress) {
  const records = await command("user", "export", user, "--no-files"), sources = [];
  for (const {name} of records.buckets) {
    const objects = objectsBelow({bucket: name, prefix: "", withDeploys: true}, progress.signal);
    sources.push(await sourcesOf(name, objects, key => `files/${name}/${key}`));
  }
  const account = {path: "account.json", blob: new Blob([JSON.stringify(records, null, 2)]), modifiedMs: Date.now()};
  await saveArchives(user, sources.flat(), [account], progress);
}

/** @param {string} user */
export const exportCard = user => card({
  title: t("Your data"), description: t("Your account and all files that you own, without the trash, older versions and the data inside applications."),
  actions: longAction(t("Export my data"), {
    icon: "download", description: t("Your browser collects the files into a zip archive, or into several if they are large."),
    args: () => ["trousseau", "user", "export", user], after() {},
  }, (_, progress) => download(user, progress)),
});
