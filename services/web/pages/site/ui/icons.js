// The logo and the icons. An icon is one stroked path on a grid of 24 by 24.

import {svg} from "./dom.js";

/** @param {number} x @param {number} y @param {number} r */
const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
/** A rectangle with round corners. @param {number} x @param {number} y @param {number} width @param {number} height */
const box = (x, y, width, height) =>
  `M${x + 2} ${y}h${width - 4}q2 0 2 2v${height - 4}q0 2-2 2h${4 - width}q-2 0-2-2v${4 - height}q0-2 2-2`;
const RING = circle(12, 12, 9), SHEET = "M13.5 3H7Q5 3 5 5v14q0 2 2 2h10q2 0 2-2V8.5zM13 3.5V9h5.5";
const FOLDER = "M3 7q0-2 2-2h4l2.5 2.5H19q2 0 2 2V17q0 2-2 2H5q-2 0-2-2z", TRAY = "M4 15v3q0 2 2 2h12q2 0 2-2v-3";
const SHIELD = "M12 3l7.5 3v5.5q0 6.5-7.5 9.5q-7.5-3-7.5-9.5V6z";

const PATHS = {
  activity: "M3 12h4l3-7 4 14 3-7h4",
  apps: box(4, 4, 6.5, 6.5) + box(13.5, 4, 6.5, 6.5) + box(4, 13.5, 6.5, 6.5) + circle(16.75, 16.75, 3.25),
  archive: `${box(3, 4, 18, 5)}M5 9v9q0 2 2 2h10q2 0 2-2V9M10 13h4`,
  arrow: "M5 12h14M13 6l6 6-6 6",
  audio: `M9 17.5V6l10-2v11.5${circle(6.5, 17.5, 2.5)}${circle(16.5, 15.5, 2.5)}`,
  bell: "M5 17q1.5-2 1.5-7a5.5 5.5 0 0 1 11 0q0 5 1.5 7zM10 20.5h4",
  bucket: "M4 6a8 2.8 0 1 0 16 0a8 2.8 0 1 0-16 0l2 12.5q1 2.5 6 2.5t6-2.5L20 6",
  camera: `M3 9q0-2 2-2h2.5L9 4.5h6L16.5 7H19q2 0 2 2v8q0 2-2 2H5q-2 0-2-2z${circle(12, 12.5, 3)}`,
  check: "M5 12.5l4.5 4.5L19 7",
  clock: `${RING}M12 7v5l3 2`,
  close: "M6 6l12 12M18 6L6 18",
  cluster: `${circle(12, 5.5, 2.5)}${circle(5, 18, 2.5)}${circle(19, 18, 2.5)}M10.7 7.8l-4.4 7.9M13.3 7.8l4.4 7.9M7.5 18h9`,
  code: "M8 7l-5 5 5 5M16 7l5 5-5 5M13.5 5l-3 14",
  copy: `${box(9, 9, 11, 11)}M5.5 15Q4 15 4 13V6q0-2 2-2h7q2 0 2 1.5`,
  disk: `${box(3, 13, 18, 7)}M3.3 14l2.7-8q.4-1 1.5-1h9q1.1 0 1.5 1l2.7 8M7 16.5h.01M10.5 16.5h.01`,
  down: "M6 9l6 6 6-6",
  download: `${TRAY}M12 4v11M7.5 10.5L12 15l4.5-4.5`,
  edit: "M4 20l1-4.5L16 4.5q1-1 2 0L19.5 6q1 1 0 2L8.5 19zM14 6.5l3.5 3.5",
  error: `${RING}M9 9l6 6M15 9l-6 6`,
  external: "M10 5H6Q4 5 4 7v11q0 2 2 2h11q2 0 2-2v-4M14 4h6v6M20 4l-9 9",
  eye: `M2.5 12Q6 5.5 12 5.5T21.5 12Q18 18.5 12 18.5T2.5 12${circle(12, 12, 2.5)}`,
  file: SHEET,
  folder: FOLDER,
  folderPlus: `${FOLDER}M12 10.5v5M9.5 13h5`,
  gauge: "M5 19a9 9 0 1 1 14 0zM12 14l4-5",
  globe: `${RING}M3 12h18M12 3q-8 9 0 18q8-9 0-18`,
  grid: box(4, 4, 6.5, 6.5) + box(13.5, 4, 6.5, 6.5) + box(4, 13.5, 6.5, 6.5) + box(13.5, 13.5, 6.5, 6.5),
  history: "M4 9a8.5 8.5 0 1 1-.3 5M3.5 4.5V9H8M12 8v4.5l3 1.5",
  home: "M4 10.5L12 3.5l8 7V18q0 2-2 2h-3.5v-6h-5v6H6q-2 0-2-2z",
  image: `${box(3, 4, 18, 16)}${circle(8.5, 9.5, 1.5)}M5 19.5l10-8.5 6 5`,
  info: `${RING}M12 11v5.5M12 7.8h.01`,
  key: `${circle(8, 16, 4.5)}M11.3 12.7L20 4M17 7l3 3M14 10l2 2`,
  left: "M15 6l-6 6 6 6",
  link: "M10 14l4-4M11 6.5l1.5-1.5a4.5 4.5 0 0 1 6.5 6.5L17.5 13M13 17.5L11.5 19A4.5 4.5 0 0 1 5 12.5L6.5 11",
  list: "M9 6h11M9 12h11M9 18h11M4.5 6h.01M4.5 12h.01M4.5 18h.01",
  lock: `${box(5, 10.5, 14, 10)}M8 10.5V7.5a4 4 0 0 1 8 0v3M12 14.5v2`,
  logOut: "M10 4H6Q4 4 4 6v12q0 2 2 2h4M10 12h10M16 8l4 4-4 4",
  menu: "M4 7h16M4 12h16M4 17h16",
  moon: "M20 14.5A8.5 8.5 0 1 1 9.5 4A7.5 7.5 0 0 0 20 14.5",
  more: circle(5, 12, .8) + circle(12, 12, .8) + circle(19, 12, .8),
  move: `${FOLDER}M8.5 13h7M13 10.5l2.5 2.5-2.5 2.5`,
  pause: "M9 5v14M15 5v14",
  play: "M7 4.5v15L19.5 12z",
  plus: "M12 5v14M5 12h14",
  process: `${box(6, 6, 12, 12)}M10 3v3M14 3v3M10 18v3M14 18v3M3 10h3M3 14h3M18 10h3M18 14h3`,
  refresh: "M20 9A8.5 8.5 0 0 0 4.5 8M20.5 4.5V9H16M4 15a8.5 8.5 0 0 0 15.5 1M3.5 19.5V15H8",
  right: "M9 6l6 6-6 6",
  search: `${circle(10.5, 10.5, 6.5)}M15.5 15.5L20 20`,
  server: `${box(3, 4, 18, 7)}${box(3, 13, 18, 7)}M7 7.5h.01M7 16.5h.01`,
  settings: `M4 7h8M17 7h3M4 17h3M12 17h8${circle(14.5, 7, 2.5)}${circle(9.5, 17, 2.5)}`,
  share: `${circle(6, 12, 2.5)}${circle(17.5, 5.5, 2.5)}${circle(17.5, 18.5, 2.5)}M8.3 10.7l7-4M8.3 13.3l7 4`,
  shield: `${SHIELD}M9 12l2.2 2.2L15 10`,
  success: `${RING}M8 12.5l3 3 5-6`,
  terminal: "M5 7l5 5-5 5M12.5 17.5H19",
  text: `${SHEET}M9 13h6M9 17h4`,
  trash: "M4 7h16M9 7V4h6v3M6 7l.8 11q.2 2 2.2 2h6q2 0 2.2-2L18 7M10 11v5M14 11v5",
  up: "M6 15l6-6 6 6",
  upload: `${TRAY}M12 15V4M7.5 8.5L12 4l4.5 4.5`,
  user: `${circle(12, 8, 4)}M4.5 20.5q1-5.5 7.5-5.5t7.5 5.5`,
  users: `${circle(9, 8.5, 3.5)}M2.5 20q.8-5 6.5-5t6.5 5M16 5.2a3.5 3.5 0 0 1 0 6.6M18 15.5q3 1 3.5 4.5`,
  video: `${box(3, 5, 18, 14)}M10 9v6l5-3z`,
  warning: "M10.5 4.5q1.5-2 3 0l7.5 13q1 2.5-1.5 2.5h-15Q2 20 3 17.5zM12 9.5v4M12 16.7h.01",
};

/** @typedef {keyof typeof PATHS} IconName */

/** A decorative icon in the colour of the text. @param {IconName} name */
export const icon = name => svg("svg", {class: "icon", viewBox: "0 0 24 24", "aria-hidden": true}, svg("path", {d: PATHS[name]}));

/** The logo: a ring with two keys. */
export const logo = () => svg("svg", {class: "logo", viewBox: "0 0 32 32", "aria-hidden": true},
  svg("path", {d: circle(12, 8.5, 6.5)}),
  [-52, 8].map(angle => svg("path", {class: "logo-key", transform: `rotate(${angle} 12 8.5)`, d: `${circle(12, 15.9, 3.1)}M12 19.1v10.4h3.2M12 26.3h2.4`})));
