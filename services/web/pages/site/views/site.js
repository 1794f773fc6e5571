// The site of a bucket: publishing, deploys and rollback, domains, the password and the login.

import {base64, s3} from "../s3.js";
import {command, may, mayManage} from "../session.js";
import {
  action, badge, card, emblem, emptyState, errorMessage, externalLink, field, h, hint, identity, linkButton, notice, plural, relativeTime, row, size, table, translator,
} from "../ui.js";
import {bucketHeader, mayAdminister} from "./bucket/header.js";
import {domainsCard, domainsOf} from "./site/domains.js";
import {loginCard} from "./site/login.js";
import {openPublishDialog, publishZone} from "./site/publish.js";

const t = await translator("sites");

/** @import {BucketInfo} from "./bucket/header.js" */
/** @typedef {{id: string, created_ms: number, expires_ms: number | null, files: number, bytes: number}} Deploy */
/** @typedef {{addresses: {subdomain: string | null}, state: {live: string | null, deploys: Deploy[]}}} Site The response to `GET /BUCKET?site`. */

/** As in stored-sites/src/password.rs. */
const PASSWORD_ITERATIONS = 20_000;

/** @param {import("../ui/navigation.js").ViewParameters} parameters */
export default async function ({bucket}) {
  /** @type {BucketInfo} */
  const info = await command("bucket", "info", bucket), {name, site_url} = info;
  if (info.application) {
    return [bucketHeader(name, info, "site"), notice("info", t("The application {} serves this site.", info.application)), await accessCards(info)];
  }
  if (!info.website) return [bucketHeader(name, info, "site"), card({}, offer(info))];
  const canDeploy = may(name, "read") && may(name, "write");
  const [site, domains] = await Promise.all([
    canDeploy ? s3("GET", name, {site: ""}).then(({body}) => /** @type {Site} */ (JSON.parse(body))) : null,
    mayAdminister(name) && domainsOf(name).then(list => domainsCard(name, list), errorMessage),
  ]);
  const live = site?.state.deploys.find(deploy => deploy.id === site.state.live), hasContent = Boolean(live) || info.objects > 0;
  return [
    bucketHeader(name, info, "site", site_url && hasContent && linkButton(t("Open site"), site_url, {icon: "external", kind: "primary"})),
    !site_url && notice("warn", t("This node does not serve websites. Start it with --web or --https.")),
    !info.public && notice("warn", t("The bucket is private, so visitors get an error."), mayManage(name) && makePublic(t("Make public"), ["public", name, "on"])),
    card({
      title: site_url ? externalLink(site_url) : name, icon: "globe",
      description: live ? [t("Published"), " ", relativeTime(live.created_ms), ` · ${contents(live)}`]
        : hasContent ? t("The site serves the files of the bucket. After you publish a folder, it serves only that folder.") : t("Nothing is published yet."),
    }, canDeploy && publishZone(live ? t("Drop a folder to publish a new version") : t("Drop a folder to publish it"), files => openPublishDialog(name, site_url, files), Boolean(live))),
    domains,
    site && site.state.deploys.length > 0 && deploysCard(name, site),
    await accessCards(info),
    mayManage(name) && card({
      title: t("Take the site offline"), icon: "pause", danger: true, description: t("Its files and deploys are kept."),
      actions: action(t("Unpublish"), {
        danger: true, description: t("The files stay public over S3 until you make the bucket private, under Sharing."),
        args: () => ["trousseau", "bucket", "website", name, "--none"],
      }),
    }),
  ];
}

/** @param {string} label @param {string[]} args */
const makePublic = (label, args) => action(label, {
  danger: true, kind: "plain", description: t("Anyone on the internet will be able to read all files in this bucket."), args: () => ["trousseau", "bucket", args],
});

/** @param {BucketInfo} info */
const offer = ({name, site_url}) => site_url
  ? emptyState("globe", t("This bucket is not a site"), t("As a site, its files would be public at {}.", site_url),
    mayManage(name) && makePublic(t("Turn into a site"), ["website", name, "--public"]))
  : emptyState("globe", t("This bucket is not a site"), t("This node does not serve websites. Start it with --web or --https."));

/** @param {Deploy} deploy */
const contents = ({files, bytes}) => `${plural(files, t("{} file"), t("{} files"))} · ${size(bytes)}`;

/** @param {string} bucket @param {Site} site */
function deploysCard(bucket, {addresses, state}) {
  const liveMs = state.deploys.find(deploy => deploy.id === state.live)?.created_ms ?? 0;
  /** @param {Deploy} deploy */
  function cells(deploy) {
    const {id, created_ms, expires_ms} = deploy, isLive = id === state.live, previewUrl = expires_ms && addresses.subdomain?.replace("*", `${id}--${bucket}`);
    const activate = action(expires_ms || created_ms > liveMs ? t("Make live") : t("Roll back"), {
      icon: "history", description: t("All visitors get the files of this deploy at once. The current one is kept."),
      args: () => ["trousseau", "site", "rollback", id, "--site", bucket], run: () => s3("PUT", bucket, {"site": "", "site-rollback": id}),
    });
    return [
      identity(emblem(isLive ? "check" : expires_ms ? "eye" : "history", isLive ? "good" : "neutral"), relativeTime(created_ms), h("code", {}, id)), contents(deploy),
      isLive ? badge(t("Live"), "good") : expires_ms && row(badge(t("Preview"), "info"), previewUrl && externalLink(previewUrl, t("Open")), hint(t("expires"), " ", relativeTime(expires_ms))),
      !isLive && activate,
    ];
  }
  const deploys = state.deploys.filter(({expires_ms}) => !expires_ms || expires_ms > Date.now()).sort((a, b) => b.created_ms - a.created_ms);
  return card({title: t("Deploys"), icon: "history", description: t("The last 10 are kept. They share unchanged files."), flush: true},
    table([t("Published"), t("Contents"), t("State"), t("Actions")], deploys.map(cells)));
}

/** A site has either a password or a login. @param {BucketInfo} info */
const accessCards = async info => may(info.name, "owner") && [await loginCard(info), !info.site_login && passwordCard(info)];

/** Only this hash is sent. @param {string} password */
async function hashOf(password) {
  const salt = crypto.getRandomValues(new Uint8Array(16)), key = await crypto.subtle.importKey("raw", new TextEncoder().encode(password), "PBKDF2", false, ["deriveBits"]);
  const hash = await crypto.subtle.deriveBits({name: "PBKDF2", hash: "SHA-256", salt, iterations: PASSWORD_ITERATIONS}, key, 256);
  return `pbkdf2-sha256-${PASSWORD_ITERATIONS}$${base64(salt)}$${base64(hash)}`;
}

/** @param {BucketInfo} info */
const passwordCard = ({name, site_password, site_password_needs_upgrade, functions}) => card({
  title: t("Password"), icon: "lock",
  description: site_password_needs_upgrade ? t("Nodes before release 0.4 serve applications without a password.")
    : !site_password ? t("Visitors need no password.") : functions ? t("Visitors need a password, except for functions.") : t("Visitors need a password."),
  actions: [
    site_password && action(t("Remove password"), {
      danger: true, description: t("Anyone on the internet will be able to see the site."),
      args: () => ["trousseau", "site", "password", "--site", name, "--none"], run: () => s3("DELETE", name, {"site-password": ""}),
    }),
    action(t("Set password"), {
      description: t("Browsers ask for it, and accept any user name."), fields: () => field(t("Password"), "password", {type: "password", autocomplete: "new-password"}),
      args: () => ["trousseau", "site", "password", "--site", name], run: async ({password}) => s3("PUT", name, {"site-password": ""}, await hashOf(password)),
    }),
  ],
});
