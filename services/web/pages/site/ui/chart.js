// A chart of values over time, with axes. The labels are HTML, so they keep their size on any screen.

import {fill, h, styled, stylesheet, svg} from "./dom.js";
import {date} from "./format.js";
import {language, t} from "./translation.js";

await stylesheet("chart");

/**
 * @typedef {object} ChartOptions
 * @property {string} title
 * @property {string} [summary] The figure beside the title, such as the total.
 * @property {[timeMs: number, value: number][]} points In the order of time.
 * @property {number} fromMs
 * @property {number} toMs
 * @property {number} stepMs The time that one point covers. A longer gap interrupts the line.
 * @property {(value: number) => string} format
 * @property {"line" | "bars"} [kind] Bars suit counts, and a line suits levels.
 * @property {boolean} [bytes] The axis has round values in binary units.
 * @property {import("./messages.js").Tone} [tone]
 */

/** The smallest round number that is at least `peak`, and whose half is round too. @param {number} peak @param {boolean} [bytes] */
function axisTop(peak, bytes) {
  if (peak <= 2) return 2;
  if (bytes) return 2 ** Math.ceil(Math.log2(peak));
  const unit = 10 ** Math.floor(Math.log10(peak));
  return unit * ([1, 2, 4, 6, 8].find(factor => factor * unit >= peak) ?? 10);
}

/** @param {ChartOptions} options */
export function chart({title, summary, points, fromMs, toMs, stepMs, format, kind = "line", bytes, tone = "info"}) {
  const shown = points.filter(([time]) => time >= fromMs && time <= toMs), span = toMs - fromMs;
  const peak = Math.max(0, ...shown.map(([, value]) => value)), top = axisTop(peak, bytes);
  const x = (/** @type {number} */ time) => (time - fromMs) / span * 100, y = (/** @type {number} */ value) => 100 - value / top * 100;
  const barWidth = stepMs / span * 80;
  const marks = kind === "bars"
    ? shown.map(([time, value]) => svg("rect", {x: Math.max(0, x(time) - barWidth), y: y(value), width: barWidth, height: 100 - y(value)}))
    : runsOf(shown, stepMs).map(run => {
      const line = run.map(([time, value]) => `${x(time)} ${y(value)}`).join("L");
      return [svg("path", {class: "area", d: `M${x(run[0][0])} 100L${line}V100z`}), svg("path", {class: "line", d: `M${line}h0`})];
    });
  const readout = h("small", {}), cursor = h("div", {class: "chart-cursor", hidden: true});
  const plot = h("div", {
    class: "chart-plot", role: "img", "aria-label": `${title}. ${t("Peak: {}", format(peak))}`,
    onpointermove(event) {
      const {left, width} = plot.getBoundingClientRect(), time = fromMs + (event.clientX - left) / width * span;
      const point = shown.find(([at]) => Math.abs(at - time) <= stepMs / 2);
      cursor.hidden = !point;
      if (point) styled(cursor, {left: `${x(point[0])}%`});
      fill(readout, point && `${format(point[1])} · ${date(point[0]).slice(5, 16)}`);
    },
    onpointerleave() { cursor.hidden = true; fill(readout); },
  }, svg("svg", {viewBox: "0 0 100 100", preserveAspectRatio: "none"}, marks), cursor);
  const clock = new Intl.DateTimeFormat(language(), span > 2 * 86400e3 ? {day: "numeric", month: "short"} : {timeStyle: "short", hour12: false});
  return h("figure", {class: `chart tone-${tone}`},
    h("figcaption", {}, h("small", {}, title), h("div", {}, h("strong", {}, summary), readout)),
    h("div", {class: "chart-y", "aria-hidden": true}, [top, top / 2, 0].map(value => h("span", {}, format(value)))), plot,
    h("div", {class: "chart-x", "aria-hidden": true}, [0, 1, 2, 3].map(third => h("span", {}, clock.format(fromMs + span * third / 3)))));
}

/** Splits the points where some are missing. @param {[number, number][]} points @param {number} stepMs */
function runsOf(points, stepMs) {
  /** @type {[number, number][][]} */
  const runs = [];
  for (const [index, point] of points.entries()) {
    if (index === 0 || point[0] - points[index - 1][0] > 2 * stepMs) runs.push([]);
    runs[runs.length - 1].push(point);
  }
  return runs;
}
