"use strict";
// Formats numbers, times and untrusted text for display.

const count = number => Math.round(number).toLocaleString("en").replaceAll(",", "\u202f");
const counted = (number, noun) => count(number) + " " + noun + (Math.round(number) === 1 ? "" : "s");
// Few digits, so that differences are visible at a glance.
const short = (number, unit = "") =>
  number === null
    ? "–"
    : (number === 0 ? "0" : number < .095 ? "<0.1" : number < 9.95 ? String(Math.round(number * 10) / 10) : count(number)) + unit;
const milliseconds = ms => ms === 0 ? "<1 ms" : short(ms, " ms");
const bytes = number => {
  const units = ["B", "KB", "MB", "GB", "TB"], size = units.findIndex((_, index) => number < 999.5 * 1000 ** index || index === 4);
  return (size ? short(number / 1000 ** size) : count(number)) + " " + units[size];
};
const span = seconds => {
  const [size, unit, part, rest] =
    [[86400, "d", 3600, "h"], [3600, "h", 60, "min"], [60, "min", 1, "s"]].find(([size]) => seconds >= size) || [1, "s"];
  const more = part && seconds < 10 * size ? Math.floor(seconds % size / part) : 0;
  return Math.floor(seconds / size) + " " + unit + (more ? " " + more + " " + rest : "");
};
const time = (ms, length = 8) => {
  const date = new Date(ms), day = date.toDateString() === new Date().toDateString() ? "" : date.toLocaleDateString("sv").slice(5) + " ";
  return day + date.toTimeString().slice(0, length);
};
const listed = words => words.length < 2 ? words.join("") : words.slice(0, -1).join(", ") + " and " + words.at(-1);

// Clients choose their ids and names, so control and bidirectional formatting characters are escaped as in the log.
const visible = text => String(text).replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, sign => "\\u{" + sign.codePointAt(0).toString(16) + "}");
const beginning = (text, most) => text.length > most ? text.slice(0, most - 1).replace(/[\ud800-\udbff]$/, "") + "…" : text;

// The kinds of a ban by name.
const nameWords = kind => ({ cn: "common name", id: "client id", username: "user name" })[kind] || "name";

// tidegate inserts REASONS into the page: a short description and a remedy for each close reason.
const reasonWords = reason => (REASONS[reason] || [String(reason || "").replaceAll("_", " ")])[0];

// CONNACK codes of MQTT 5.0. `codeWords` maps those of 3.1.1 to their equivalents.
const CODES = {
  128: "unspecified error",
  129: "malformed packet",
  130: "protocol error",
  131: "implementation specific error",
  132: "unsupported protocol version",
  133: "client identifier not valid",
  134: "bad user name or password",
  135: "not authorized",
  136: "server unavailable",
  137: "server busy",
  138: "banned",
  140: "bad authentication method",
  144: "topic name invalid",
  149: "packet too large",
  151: "quota exceeded",
  153: "payload format invalid",
  154: "retain not supported",
  155: "QoS not supported",
  156: "use another server",
  157: "server moved",
  159: "connection rate exceeded",
};
const codeWords = code => CODES[{ 1: 132, 2: 133, 3: 136, 4: 134, 5: 135 }[code] || code] || "";
