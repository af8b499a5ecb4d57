// Elements. Strings only become text nodes: ids, names, reasons and events are untrusted. The Content-Security-Policy enforces this.

const at = id => document.getElementById(id);
const make = (tag, kind, ...parts) => {
  const element = document.createElement(tag);
  if (kind) element.className = kind;
  element.append(...parts.flat().filter(part => part && (typeof part === "string" || part instanceof Node)));
  return element;
};
const soft = (...parts) => make("span", "soft", ...parts);
const code = text => text ? make("code", "", String(text)) : "";
// Isolated, so that right-to-left text does not reorder its neighbours.
const foreign = (text, most = 300) => make("bdi", "foreign", beginning(visible(text), most));
// The click action is stored in `data`, because a refresh keeps the element and only updates its data. See `DEEDS`.
const button = (text, deed, data = {}, kind = "") => {
  const element = Object.assign(make("button", kind, text), { type: "button" });
  Object.assign(element.dataset, { deed }, data);
  return element;
};
const verdict = (tone, ...words) => make("span", "state " + tone, ...words);

// A column is [heading, class]. A row is a key followed by an element or text per column. Narrow screens show the heading in the cell. The
// roles keep it a table for screen readers when the style turns rows into cards.
const table = (name, columns, rows) => {
  const as = (role, element) => Object.assign(element, { role });
  const head = make(
    "thead",
    "",
    as(
      "row",
      make("tr", "", columns.map(([label, kind]) => as("columnheader", make("th", kind, label || make("span", "unseen", "actions"))))),
    ),
  );
  const line = ([key, ...cells]) => {
    const row = as(
      "row",
      make(
        "tr",
        "",
        cells.map((cell, index) => {
          const [label, kind] = columns[index], element = as("cell", make("td", kind, cell));
          if (index && label) element.dataset.label = label;
          return element;
        }),
      ),
    );
    row.dataset.key = key;
    return row;
  };
  return Object.assign(as("table", make("table", "", head, make("tbody", "", rows.map(line)))), { ariaLabel: name });
};

const PROPERTIES = ["className", "href", "ariaLabel", "plot"];
const isSame = (old, made) => old && old.nodeName === made.nodeName && old.dataset?.key === made.dataset?.key;
// Updates `old` to match `made`. It changes only what differs, to preserve the focus, the scroll position and expanded parts.
const patch = (old, made) => {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== made.data) old.data = made.data;
    return;
  }
  for (const name of PROPERTIES) if (old[name] !== made[name]) old[name] = made[name];
  if (old.style.cssText !== made.style.cssText) old.style.cssText = made.style.cssText;
  for (const key of Object.keys(old.dataset)) if (!(key in made.dataset)) delete old.dataset[key];
  Object.assign(old.dataset, made.dataset);
  patchInside(old, [...made.childNodes]);
};
const patchInside = (old, wanted) => {
  const keyed = new Map([...old.children].filter(child => child.dataset.key).map(child => [child.dataset.key, child]));
  let place = old.firstChild;
  for (const made of wanted) {
    const known = made.dataset?.key ? keyed.get(made.dataset.key) : place;
    keyed.delete(made.dataset?.key);
    if (!isSame(known, made)) {
      old.insertBefore(made, place);
      continue;
    }
    if (known === place) place = place.nextSibling;
    else old.insertBefore(known, place);
    patch(known, made);
  }
  while (place) {
    const next = place.nextSibling;
    place.remove();
    place = next;
  }
};

// A refresh would clear a selection that the user may be about to copy.
const isSelected = element => {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(element, true);
};
const fill = (id, ...parts) => {
  const element = at(id), focused = document.activeElement;
  if (isSelected(element)) return;
  patchInside(element, parts.flat().filter(Boolean).map(part => typeof part === "string" ? document.createTextNode(part) : part));
  // Moving a row removes its focus, so restore it.
  if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
  for (const canvas of element.querySelectorAll("canvas")) draw(canvas);
};
