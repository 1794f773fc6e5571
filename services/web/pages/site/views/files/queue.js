// The upload queue. Its panel stays on the screen while the user opens other views.

import {S3Error} from "../../s3.js";
import {button, currentParameters, errorText, fill, h, icon, plural, refresh, row, size, toast, translator} from "../../ui.js";
import {forEachLimited} from "./listing.js";
import {upload} from "./upload.js";

const t = await translator("files");

/** @import {Chosen} from "./choose.js" */

const PARALLEL_FILES = 3, PROBLEMS_SHOWN = 4;
const panel = h("aside", {class: "queue"});
/** Batches run one after the other. */
let queue = Promise.resolve();

/** Adds files to the queue. @param {string} bucket @param {string} prefix @param {Chosen[]} files @param {boolean} [replace] */
export function enqueue(bucket, prefix, files, replace = false) {
  const batch = new Batch(bucket, prefix, files, replace), confirmLeave = (/** @type {Event} */ event) => event.preventDefault();
  panel.ariaLabel = t("Uploads");
  panel.append(batch.element);
  document.body.append(panel);
  addEventListener("beforeunload", confirmLeave);
  queue = queue.then(() => batch.run()).finally(() => removeEventListener("beforeunload", confirmLeave));
}

/** The files of one drop or one selection. */
class Batch {
  /** @type {Chosen[]} */ existing = [];
  /** @type {[Chosen, unknown][]} */ failed = [];
  /** @type {Map<Chosen, number>} The bytes sent of each file that is being uploaded. */ active = new Map();
  finished = 0;
  finishedBytes = 0;
  stored = 0;
  controller = new AbortController();

  /** @param {string} bucket @param {string} prefix @param {Chosen[]} files @param {boolean} replace */
  constructor(bucket, prefix, files, replace) {
    this.bucket = bucket;
    this.prefix = prefix;
    this.files = files;
    this.replace = replace;
    this.totalBytes = files.reduce((sum, [, file]) => sum + file.size, 0);
    const title = plural(files.length, t("Uploading {} file"), t("Uploading {} files"));
    this.bar = h("progress", {max: this.totalBytes + files.length, value: 0, "aria-label": title});
    this.details = h("div", {}, h("small", {}, t("Waiting…")));
    const cancel = button(t("Cancel"), () => { this.controller.abort(); this.dismiss(); }, {kind: "quiet", small: true});
    this.element = h("div", {class: "batch"}, h("div", {class: "batch-title"}, icon("upload"), h("strong", {}, title), cancel), this.bar, this.details);
  }

  async run() {
    const timer = setInterval(() => this.showProgress(), 200), {signal} = this.controller;
    await forEachLimited(this.files, PARALLEL_FILES, async chosen => signal.aborted || this.send(chosen));
    clearInterval(timer);
    if (signal.aborted || !(this.existing.length || this.failed.length)) this.dismiss();
    else this.showProblems();
    if (this.stored) toast(plural(this.stored, t("Uploaded {} file"), t("Uploaded {} files")));
    const {view, bucket} = currentParameters();
    if (this.stored && view === "files" && bucket === this.bucket) refresh();
  }

  /** @param {Chosen} chosen */
  async send(chosen) {
    const [path, file] = chosen, onProgress = (/** @type {number} */ bytes) => void this.active.set(chosen, bytes);
    onProgress(0);
    try {
      await upload(this.bucket, this.prefix + path, file, {replace: this.replace, signal: this.controller.signal, onProgress});
      this.stored++;
    } catch (error) {
      if (error instanceof S3Error && error.status === 412) this.existing.push(chosen);
      else this.failed.push([chosen, error]);
    }
    this.active.delete(chosen);
    this.finished++;
    this.finishedBytes += file.size;
  }

  showProgress() {
    const sent = [...this.active.values()].reduce((sum, bytes) => sum + bytes, this.finishedBytes);
    this.bar.value = sent + this.finished;
    fill(this.details,
      h("small", {}, `${t("{} of {}", this.finished, this.files.length)} · ${t("{} of {}", size(sent), size(this.totalBytes))}`),
      [...this.active].map(([[path, file], bytes]) =>
        h("div", {class: "batch-file"}, h("span", {}, path), h("small", {}, `${Math.floor(100 * bytes / (file.size || 1))}\u00a0%`))));
  }

  showProblems() {
    const {existing, failed} = this;
    /** @param {Chosen[]} files @param {boolean} replace */
    const again = (files, replace) => enqueue(this.bucket, this.prefix, files, replace);
    const next = () => {
      if (failed.length) failed.length = 0;
      else existing.length = 0;
      if (existing.length) this.showProblems();
      else this.dismiss();
    };
    const title = failed.length ? plural(failed.length, t("{} file was not uploaded"), t("{} files were not uploaded"))
      : plural(existing.length, t("{} file already exists"), t("{} files already exist"));
    const lines = failed.length
      ? failed.slice(0, PROBLEMS_SHOWN).map(([[path], error]) => h("div", {}, path, h("br", {}), h("small", {}, errorText(error))))
      : existing.slice(0, PROBLEMS_SHOWN).map(([path]) => h("div", {class: "batch-file"}, h("span", {}, path)));
    fill(this.element,
      h("div", {class: `batch-title ${failed.length ? "bad" : "warn"}`, role: "alert"}, icon("warning"), h("strong", {}, title)), lines,
      failed.some(([, error]) => error instanceof S3Error && error.code === "QuotaExceeded") && h("small", {}, t("If a bucket has a trash, empty it to make room.")),
      row(failed.length
        ? button(t("Try again"), () => { again(failed.map(([chosen]) => chosen), this.replace); next(); }, {small: true})
        : button(t("Replace"), () => { again([...existing], true); next(); }, {small: true, kind: "danger"}),
      button(t("Skip"), next, {small: true, kind: "quiet"})));
  }

  dismiss() {
    this.element.remove();
    if (!panel.firstChild) panel.remove();
  }
}
