// The buckets that are sites.

import {may, mayManage, me} from "../session.js";
import {button, emblem, emptyState, externalLink, h, identity, link, pageHeader, relativeTime, size, translator} from "../ui.js";
import {dataTable} from "../ui/data-table.js";
import {accessBadge} from "./bucket/header.js";
import {filtered, listBuckets, siteAddress} from "./bucket/list.js";
import {bucketLabel} from "./bucket/names.js";
import {openNewSiteDialog, publishZone} from "./site/publish.js";

const t = await translator("sites");

/** @import {Bucket, Page} from "./bucket/list.js" */

/** @param {Page} page @returns {Page} */
const onlySites = page => filtered(page, bucket => bucket.site);

export default async function () {
  const first = onlySites(await listBuckets()), isEmpty = !first.rows.length && !first.next, canCreate = me().create_buckets;
  const header = pageHeader(t("Sites"), {
    description: t("Publish a folder as a website, with rollbacks and your own domain."),
    actions: canCreate && button(t("New site"), () => openNewSiteDialog(), {icon: "plus", kind: "primary"}),
  });
  if (isEmpty && canCreate) return [header, publishZone(t("Drop a folder to publish your first site"), openNewSiteDialog)];
  return [
    header,
    canCreate && publishZone(t("Drop a folder to publish a new site"), openNewSiteDialog, true),
    await dataTable({
      label: t("Sites"), search: t("Search by name or domain"), load: async search => search ? onlySites(await listBuckets(search)) : first,
      columns: [
        {label: t("Name"), cell: nameCell, sort: site => site.name},
        {label: t("Address"), hideOn: "phone", cell: address},
        {label: t("Access"), width: "9rem", cell: site => accessBadge({...site, public: Boolean(site.public)})},
        {
          label: t("Last change"), width: "9rem", hideOn: "tablet", sort: site => site.changed_ms ?? 0,
          cell: ({changed_ms}) => h("span", {class: "hint"}, changed_ms ? relativeTime(changed_ms) : "–"),
        },
      ],
      empty: emptyState("globe", t("No sites yet"), t("Sites appear here when their owners share them with you.")),
    }),
  ];
}

/** @param {Bucket} site */
const nameCell = ({name, bytes, user}) => identity(emblem("globe"),
  may(name, "read") || may(name, "write") || mayManage(name) ? link(bucketLabel(name, user), "site", {bucket: name}) : name,
  [size(bytes ?? 0), user && user !== me().name && ` · ${user}`]);

/** @param {Bucket} site */
function address(site) {
  const url = siteAddress(site), {domains = []} = site;
  return url && [externalLink(url.href, url.host), domains.length > 1 && h("small", {}, ` +${domains.length - 1}`)];
}
