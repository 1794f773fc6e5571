// The domains of a site: the DNS records to create, the proof, and the certificate.

import {command} from "../../session.js";
import {
  action, afterShown, badge, card, copyable, date, emblem, externalLink, field, fill, form, h, hint, identity, nodeMessage, notice, refresh, row, steps,
  table, translator,
} from "../../ui.js";

const t = await translator("sites");

/**
 * A row of `domain list`.
 * @typedef {object} Domain
 * @property {string} domain
 * @property {string} url
 * @property {"pending" | "verified"} proof
 * @property {"none" | "ordering" | "valid" | "failed"} certificate
 * @property {number | null} certificate_until_ms
 * @property {string | null} problem
 * @property {{type: string, name: string, value: string}[]} records
 */

const POLL_MS = 2000;

/** @param {string} bucket @returns {Promise<Domain[]>} */
export const domainsOf = bucket => command("domain", "list", "--site", bucket);

/** @param {string} bucket @param {Domain[]} domains */
export function domainsCard(bucket, domains) {
  const add = action(t("Add a domain"), {
    icon: "plus", description: t("You need a domain of your own, and access to its DNS records."),
    fields: () => field(t("Domain"), "domain", {placeholder: "www.example.org"}),
    args: ({domain}) => ["trousseau", "site", "domain", "add", domain, "--site", bucket],
  });
  const list = h("div", {"aria-live": "polite"});
  /** Polls while a certificate is being ordered. @param {Domain[]} current */
  function show(current) {
    if (current === domains || JSON.stringify(current) !== JSON.stringify(domains)) fill(list, current.map(domain => entry(bucket, domain)));
    domains = current;
    if (!current.some(domain => domain.certificate === "ordering")) return;
    afterShown(list, POLL_MS, async () => show(await domainsOf(bucket).catch(() => [...current])));
  }
  show(domains);
  return card({title: t("Domains"), icon: "globe", description: t("Serve this site under your own name, with a free certificate."), actions: add, flush: true}, list);
}

/** @param {Domain} domain */
function stateBadge({proof, certificate}) {
  if (proof === "pending") return badge(t("Waiting for DNS"), "warn", "clock");
  return {
    valid: badge(t("Secured"), "good", "lock"), ordering: badge(t("Getting a certificate"), "info", "clock"),
    failed: badge(t("No certificate"), "bad", "warning"), none: badge(t("Verified"), "info", "check"),
  }[certificate];
}

/** @param {string} bucket @param {Domain} listed */
function entry(bucket, listed) {
  const {domain, url, proof, certificate, certificate_until_ms, problem, records} = listed, isPending = proof === "pending";
  const remove = domain !== bucket && action(t("Remove"), {
    danger: true, small: true, title: t("Remove {}", domain), args: () => ["trousseau", "site", "domain", "remove", domain],
    description: t("The site will no longer be served under this name. Adding it again needs a new proof."),
  });
  const verify = (/** @type {string} */ label) => form(label, {args: () => ["trousseau", "site", "domain", "verify", domain], finish: refresh});
  const validity = certificate_until_ms && t("The certificate is valid until {}.", date(certificate_until_ms).slice(0, 10));
  return h("div", {class: "domain stack"},
    h("div", {class: "domain-title"},
      identity(emblem(certificate === "valid" ? "lock" : "globe", "neutral"), isPending ? domain : externalLink(url, domain), validity), row(stateBadge(listed), remove)),
    isPending && steps([
      {title: t("Create these records where you manage the domain's DNS"), content: recordTable(records)},
      {title: t("Verify the domain"), content: [hint(t("New records can take up to an hour to appear. You can leave this page and come back.")), verify(t("Verify"))]},
    ]),
    problem && notice(certificate === "valid" ? "warn" : "bad", nodeMessage(problem)),
    !isPending && h("details", {open: certificate === "failed"}, h("summary", {}, t("DNS records")), h("div", {class: "stack"}, recordTable(records))),
    !isPending && ["failed", "none"].includes(certificate) && verify(t("Order the certificate")));
}

/** @param {Domain["records"]} records */
function recordTable(records) {
  const has = (/** @type {string[]} */ ...types) => records.some(record => types.includes(record.type));
  return [
    table([t("Type"), t("Name"), t("Value")], records.map(({type, name, value}) => [badge(type), copyable(name), copyable(value)])),
    has("CNAME") && has("A", "AAAA") && hint(t("Create the A and AAAA records only if the name cannot have a CNAME record, as at the top of a domain.")),
    !has("CNAME", "A", "AAAA") && hint(t("Also point the A and AAAA records to the public addresses of this cluster. Your operator knows them.")),
  ];
}
