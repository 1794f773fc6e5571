// Opens the user's personal bucket, and creates it at the first visit.

import {updateSession} from "../session.js";
import {codeOf, currentParameters, pageHeader, viewUrl} from "../ui.js";
import {t} from "../ui/translation.js";
import {createOwnBucket} from "./bucket/list.js";
import {myFiles, owns} from "./bucket/names.js";

export default async function () {
  const bucket = myFiles();
  if (!owns(bucket)) {
    await createOwnBucket(bucket).catch(async error => {
      await updateSession();
      // Another tab may have created it first.
      if (codeOf(error.coded) !== "bucket-exists" || !owns(bucket)) throw error;
    });
  }
  if (currentParameters().view === "my-files") location.replace(viewUrl("files", {bucket}));
  return pageHeader(t("My files"));
}
