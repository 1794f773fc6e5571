// A table for long lists, with search, sorting, selection and continuous scrolling. Only the rows near
// the viewport are in the document. A row counts as `ROW_PX` high until it has been measured there.

import {button} from "./buttons.js";
import {classes, fill, h, styled} from "./dom.js";
import {fold, number} from "./format.js";
import {icon} from "./icons.js";
import {emptyState} from "./layout.js";
import {errorMessage} from "./messages.js";
import {currentParameters, remember} from "./navigation.js";
import {t} from "./translation.js";

/** @import {Child} from "./dom.js" */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} label
 * @property {(row: Row) => Child} cell
 * @property {string} [width] A CSS length. Columns without one share the rest.
 * @property {(row: Row) => string | number} [sort] Makes the column sortable. Numbers sort largest first.
 * @property {"phone" | "tablet"} [hideOn] Hides the column on this screen and on smaller ones.
 * @property {"number" | "actions"} [kind] Both are aligned to the right; the label of actions is not shown.
 */
/**
 * @template Row
 * @typedef {object} Page
 * @property {Row[]} rows
 * @property {() => Promise<Page<Row>>} [next] Loads the following page, if there is one.
 * @property {string} [paused] Why the next page is loaded only on request, for example after a long search.
 */
/**
 * @template Row
 * @typedef {object} Options
 * @property {string} label
 * @property {Column<Row>[]} columns
 * @property {(search: string) => Page<Row> | Promise<Page<Row>>} load The first page. See `matching` for a list in memory.
 * @property {Child} empty An `emptyState`.
 * @property {string} [search] The label of the search field. Without it, there is none.
 * @property {Child} [tools] Controls beside the search field.
 * @property {number} [sortBy] The index of the column that is sorted at first. By default, rows keep their order.
 * @property {{name: (row: Row) => string, actions: (rows: Row[]) => Child}} [selection] Adds checkboxes.
 */

const ROW_PX = 56, OVERSCAN_ROWS = 15, SEARCH_DELAY_MS = 200;
/** Browsers limit the height of a page. */
const ROWS_MAX = 100_000;
/** Sorting needs all rows. It loads at most this many, and says so if there are more. */
const SORTED_ROWS_MAX = 20_000;
const collator = new Intl.Collator(undefined, {numeric: true});

/**
 * A `load` function for rows in memory.
 * @template Row @param {Row[]} rows @param {(row: Row) => string} text What the search looks at.
 * @returns {(search: string) => Page<Row>}
 */
export const matching = (rows, text) => search => ({rows: rows.filter(row => fold(text(row)).includes(fold(search)))});

/**
 * Resolves when the first page is loaded. The search and the order are kept in the URL, so a view has
 * at most one such table.
 * @template Row @param {Options<Row>} options
 */
export async function dataTable(options) {
  const table = new DataTable(options);
  await table.reload();
  return table.element;
}

/** @template Row */
class DataTable {
  /** @type {Row[]} */ rows = [];
  /** @type {Set<Row>} */ selected = new Set();
  /** @type {Map<Row, HTMLTableRowElement>} */ rendered = new Map();
  /** @type {Map<Row, number>} The rows whose text wraps. */ heights = new Map();
  /** @type {Page<Row>["next"]} */ next;
  /** @type {Child} Why loading has stopped. */ stopped;
  /** @type {Row | undefined} Where a selection with the shift key starts. */ anchor;
  /** Changes with each search, so that late responses are dropped. */
  generation = 0;
  isLoading = false;

  /** @param {Options<Row>} options */
  constructor(options) {
    const {q = "", sort = String(options.sortBy ?? "")} = currentParameters();
    this.options = options;
    this.search = options.search ? q : "";
    this.order = {column: parseInt(sort), reversed: sort.endsWith("r")};
    this.selectAll = h("input", {type: "checkbox", "aria-label": t("Select all"), onchange: () => {
      this.selected = new Set(this.selectAll.checked ? this.rows : []);
      this.showSelection();
    }});
    this.headers = options.columns.map((column, index) => this.header(column, index));
    this.body = h("tbody", {});
    this.table = h("table", {"aria-label": options.label},
      h("thead", {}, h("tr", {"aria-rowindex": 1}, options.selection && h("th", {class: "select"}, this.selectAll), this.headers)), this.body);
    this.viewport = h("div", {class: "data-rows"}, this.table);
    this.footer = h("div", {class: "data-footer", role: "status"});
    this.bulk = h("div", {class: "data-selection", hidden: true});
    this.element = h("section", {class: "card flush data-table"},
      (options.search || options.tools) && h("div", {class: "toolbar"}, this.searchField(), options.tools), this.viewport, this.footer, this.bulk);
    const onScroll = () => this.element.isConnected && this.render();
    // The observer also reports when the table enters and leaves the document.
    new ResizeObserver(() => {
      for (const kind of ["scroll", "resize"]) {
        if (this.element.isConnected) addEventListener(kind, onScroll, {passive: true});
        else removeEventListener(kind, onScroll);
      }
      requestAnimationFrame(onScroll);
    }).observe(this.element);
  }

  searchField() {
    const label = this.options.search;
    let timer = 0;
    const input = h("input", {type: "search", value: this.search, placeholder: label, "aria-label": label, autocapitalize: "none", oninput: () => {
      clearTimeout(timer);
      this.element.ariaBusy = "true";
      timer = setTimeout(() => {
        if (!this.element.isConnected) return;
        this.search = input.value.trim();
        remember({q: this.search});
        this.reload();
      }, SEARCH_DELAY_MS);
    }});
    return label && h("div", {class: "search"}, icon("search"), input);
  }

  /** @param {Column<Row>} column @param {number} index */
  header(column, index) {
    const onclick = () => {
      this.order = {column: index, reversed: this.order.column === index && !this.order.reversed};
      remember({sort: `${index}${this.order.reversed ? "r" : ""}`});
      this.update();
    };
    const label = column.sort ? h("button", {type: "button", onclick}, column.label, icon("down"))
      : h("span", {class: column.kind === "actions" && "visually-hidden"}, column.label);
    return styled(h("th", {class: classOf(column)}, label), {width: column.width ?? (column.kind === "actions" ? "3rem" : "auto")});
  }

  get sortKey() { return this.options.columns[this.order.column]?.sort; }

  reload() {
    this.generation++;
    return this.fetch(async () => this.options.load(this.search), true);
  }

  /** @param {() => Promise<Page<Row>>} load @param {boolean} [isFirst] */
  async fetch(load, isFirst) {
    const {generation} = this;
    this.isLoading = true;
    this.element.ariaBusy = "true";
    /** @type {Page<Row> & {error?: unknown}} */
    const page = await load().catch(error => ({rows: [], next: load, error}));
    if (generation !== this.generation) return;
    if (isFirst) for (const known of [this.selected, this.heights]) known.clear();
    this.rows = isFirst ? [...page.rows] : this.rows.concat(page.rows);
    this.next = page.next;
    this.stopped = page.error ? errorMessage(page.error) : page.next && page.paused;
    this.isLoading = false;
    this.element.ariaBusy = "false";
    this.update();
  }

  /** Sorts the rows, and brings everything that depends on them up to date. */
  update() {
    const key = this.sortKey, isNumeric = key && this.rows.length > 0 && typeof key(this.rows[0]) === "number";
    if (key) {
      const sign = this.order.reversed ? -1 : 1;
      this.rows.sort((a, b) => sign * (isNumeric ? Number(key(b)) - Number(key(a)) : collator.compare(String(key(a)), String(key(b)))));
    }
    for (const [index, header] of this.headers.entries()) {
      header.ariaSort = key && index === this.order.column ? (isNumeric === this.order.reversed ? "ascending" : "descending") : null;
    }
    this.table.ariaRowCount = String(this.next ? -1 : this.rows.length + 1);
    this.viewport.hidden = !this.rows.length;
    fill(this.footer, this.summary());
    this.render();
    this.showSelection();
  }

  /** @returns {Child} */
  summary() {
    const {next, rows: {length}} = this, count = number(length);
    if (!next) {
      if (length) return h("small", {}, t("{} in total", count));
      return this.search ? emptyState("search", t("Nothing matches “{}”", this.search)) : this.options.empty;
    }
    if (this.stopped) return [h("small", {}, this.stopped), button(t("Continue"), () => this.isLoading || this.fetch(next), {small: true})];
    if (this.sortKey && length >= SORTED_ROWS_MAX) return h("small", {class: "partial"}, t("Only the first {} entries are sorted. Search to narrow the list.", count));
    return h("small", {}, length >= ROWS_MAX ? t("These are the first {} entries. Search to find the others.", count) : t("{} so far…", count));
  }

  /** @param {Row} row */
  heightOf(row) { return this.heights.get(row) ?? ROW_PX; }

  /** The height of a range of rows. @param {number} start @param {number} [end] */
  extent(start, end) { return this.rows.slice(start, end).reduce((sum, row) => sum + this.heightOf(row), 0); }

  /** The index of the row at this distance from the first one. @param {number} px */
  indexAt(px) {
    let index = 0;
    while (index < this.rows.length - 1 && (px -= this.heightOf(this.rows[index])) >= 0) index++;
    return index;
  }

  /** Records the heights of the rendered rows, and keeps the row `visible` in its place. @param {number} first @param {number} visible */
  measure(first, visible) {
    const before = this.extent(first, visible);
    for (const [row, element] of this.rendered) {
      const {height} = element.getBoundingClientRect();
      if (height >= ROW_PX + 1) this.heights.set(row, height);
      else this.heights.delete(row);
    }
    const growth = this.extent(first, visible) - before;
    if (Math.abs(growth) >= 1) scrollBy(0, growth);
  }

  /** Puts the rows near the viewport into the document, and loads more if the end is near. */
  render() {
    const top = this.element.isConnected ? this.viewport.getBoundingClientRect().top : 0, {length} = this.rows;
    const visible = this.indexAt(-top), first = Math.max(0, visible - OVERSCAN_ROWS);
    const end = this.indexAt(innerHeight - top) + 1 + OVERSCAN_ROWS;
    const wanted = new Map(this.rows.slice(first, end).map(row => [row, this.rendered.get(row) ?? this.row(row)]));
    for (const [row, element] of this.rendered) if (!wanted.has(row)) element.remove();
    // Rows that stay are not moved, so they keep the focus.
    for (const [index, element] of [...wanted.values()].entries()) {
      element.ariaRowIndex = String(first + index + 2);
      if (this.body.children[index] !== element) this.body.insertBefore(element, this.body.children[index] ?? null);
    }
    this.rendered = wanted;
    styled(this.viewport, {"padding-top": `${this.extent(0, first)}px`, "padding-bottom": `${this.extent(end)}px`});
    if (this.element.isConnected) this.measure(first, visible);
    const needsMore = this.sortKey ? length < SORTED_ROWS_MAX : end >= length && length < ROWS_MAX;
    if (needsMore && this.next && !this.stopped && !this.isLoading && this.element.isConnected) this.fetch(this.next);
  }

  /** @param {Row} row */
  row(row) {
    const {selection, columns} = this.options;
    const checkbox = selection && h("input", {
      type: "checkbox", "aria-label": t("Select {}", selection.name(row)), checked: this.selected.has(row),
      onclick: event => this.select(row, event.target.checked, event.shiftKey),
    });
    return h("tr", {}, checkbox && h("td", {class: "select"}, checkbox), columns.map(column => h("td", {class: classOf(column)}, column.cell(row))));
  }

  /** @param {Row} row @param {boolean} isSelected @param {boolean} isRange */
  select(row, isSelected, isRange) {
    const to = this.rows.indexOf(row), from = isRange && this.anchor ? this.rows.indexOf(this.anchor) : -1;
    for (const entry of from < 0 ? [row] : this.rows.slice(Math.min(from, to), Math.max(from, to) + 1)) {
      if (isSelected) this.selected.add(entry);
      else this.selected.delete(entry);
    }
    this.anchor = row;
    this.showSelection();
  }

  showSelection() {
    const {selection} = this.options, {size} = this.selected;
    if (!selection) return;
    for (const [row, element] of this.rendered) {
      const checkbox = element.querySelector("input");
      if (checkbox) checkbox.checked = this.selected.has(row);
    }
    this.selectAll.checked = size > 0 && size === this.rows.length;
    this.selectAll.indeterminate = size > 0 && size < this.rows.length;
    this.bulk.hidden = !size;
    fill(this.bulk, size > 0 && [h("strong", {}, t("{} selected", number(size))), selection.actions([...this.selected])]);
  }
}

/** @param {Pick<Column<unknown>, "kind" | "hideOn">} column */
const classOf = ({kind, hideOn}) => classes(kind, hideOn && `hide-on-${hideOn}`) || undefined;
