// Plots on canvases. `canvas.plot` describes the content, and `draw` repaints it when the data, the width or the colours change.

const css = name => getComputedStyle(document.documentElement).getPropertyValue(name);
// Lines differ in both colour and dash pattern, for colour-blind users.
const DASHES = [[], [6, 3], [2, 2], [9, 3, 2, 3], [14, 4], [4, 2, 1, 2]], COLOURS = 6;
// The next round number, so that the scale rarely changes.
const roundUp = value => {
  const size = 10 ** Math.floor(Math.log10(value));
  return size * [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find(digit => digit * size >= value * .999);
};
const highest = (lists, least) => roundUp(lists.flat().reduce((most, value) => Math.max(most, value || 0), least));
const known = values => (values || []).filter(value => value !== null);
const last = values => known(values).at(-1) ?? null;
// Current values are those of the last step, as in the commands.
const current = values => values?.at(-1) ?? null;
const most = values => known(values).length ? Math.max(...known(values)) : null;

const SHAPES = {
  brokers: (pen, x, y) => pen.rect(x - 3.5, y - 3.5, 7, 7),
  members: (pen, x, y) => pen.arc(x, y, 4, 0, 7),
  orders: (pen, x, y) =>
    [[0, -5], [5, 0], [0, 5], [-5, 0]].forEach(([right, down], index) => pen[index ? "lineTo" : "moveTo"](x + right, y + down)),
  bans: (pen, x, y) =>
    [[-4, -4], [4, 4], [4, -4], [-4, 4]].forEach(([right, down], index) => pen[index % 2 ? "lineTo" : "moveTo"](x + right, y + down)),
  other: (pen, x, y) =>
    [[0, -4.5], [5, 4], [-5, 4]].forEach(([right, down], index) => pen[index ? "lineTo" : "moveTo"](x + right, y + down)),
};

// A value without neighbours would be invisible as a line, so it is drawn as a dot.
const drawLine = (pen, line, x, y, floor) => {
  const { values } = line;
  pen.strokeStyle = pen.fillStyle = css(line.colour);
  pen.setLineDash(line.dash || []);
  pen.lineWidth = line.width || 1.5;
  const path = new Path2D(), area = new Path2D();
  let start = null;
  values.forEach((value, index) => {
    if (value === null) return;
    const [right, down] = [x(index), y(value)];
    if (start === null) {
      path.moveTo(start = right, down);
      area.moveTo(right, floor);
    } else path.lineTo(right, down);
    area.lineTo(right, down);
    if ((values[index + 1] ?? null) !== null) return;
    if (start === right) pen.fillRect(right - 1, down - 1, 2, 2);
    area.lineTo(right, floor);
    start = null;
  });
  pen.stroke(path);
  pen.setLineDash([]);
  if (!line.isFilled) return;
  pen.globalAlpha = .14;
  pen.fill(area);
  pen.globalAlpha = 1;
};
const drawUpright = (pen, x, height, colour, dash) => {
  pen.strokeStyle = css(colour);
  pen.setLineDash(dash);
  pen.lineWidth = 1;
  pen.beginPath();
  pen.moveTo(Math.round(x) + .5, 0);
  pen.lineTo(Math.round(x) + .5, height);
  pen.stroke();
  pen.setLineDash([]);
};
const drawMarks = (pen, { marks, shape }, width, height) => {
  const colours = [css("--soft"), css("--bad")];
  for (const mark of marks) {
    pen.strokeStyle = pen.fillStyle = colours[Number(mark.isBad)];
    pen.lineWidth = 1.5;
    pen.beginPath();
    SHAPES[shape](pen, Math.min(width - 5, Math.max(5, mark.at * width)), height / 2);
    if (shape !== "bans") pen.closePath();
    if (mark.isBad && shape !== "bans") pen.fill();
    pen.stroke();
  }
};
const draw = canvas => {
  const { plot, clientWidth: width, clientHeight: height } = canvas, scale = devicePixelRatio || 1;
  if (!plot || !width) return;
  const look = [plot.version, plot.most, width, height, scale, isDark.matches].join();
  if (plot.version && canvas.look === look) return;
  canvas.look = look;
  [canvas.width, canvas.height] = [Math.round(width * scale), Math.round(height * scale)];
  const pen = canvas.getContext("2d");
  pen.scale(scale, scale);
  pen.font = "11px system-ui, sans-serif";
  const size = Math.max(...(plot.lines || []).map(line => line.values.length), 2);
  const x = index => index / (size - 1) * width, y = value => height - 1.5 - value / plot.most * (height - 4);
  for (const tick of plot.ticks || []) {
    drawUpright(pen, tick.at * width, plot.isAxis ? 5 : height, "--line", []);
    pen.fillStyle = css("--soft");
    pen.textAlign = tick.at * width < 18 ? "left" : tick.at * width > width - 18 ? "right" : "center";
    if (plot.isAxis) pen.fillText(tick.text, tick.at * width, 17);
  }
  for (const flag of plot.flags || []) drawUpright(pen, flag * width, height, "--flag", [2, 3]);
  for (const line of plot.lines || []) drawLine(pen, line, x, y, height - 1.5);
  if (plot.marks) drawMarks(pen, plot, width, height);
  if (plot.scale) {
    pen.textAlign = "left";
    pen.lineWidth = 3;
    pen.strokeStyle = css("--card");
    pen.fillStyle = css("--soft");
    pen.strokeText(plot.scale, 3, 11);
    pen.fillText(plot.scale, 3, 11);
  }
  if (plot.moment !== undefined) drawUpright(pen, plot.moment * width, height, "--ink", []);
};
const isDark = matchMedia("(prefers-color-scheme: dark)");
const drawAll = () => document.querySelectorAll("canvas").forEach(draw);
isDark.addEventListener("change", drawAll);
addEventListener("resize", drawAll);

// Screen readers skip a canvas without a name. The number next to it is sufficient.
const canvas = (kind, plot, name) =>
  Object.assign(make("canvas", kind), { plot }, name ? { role: "img", ariaLabel: name } : { ariaHidden: "true" });
// Table cells with the current value above its history. All rows of a column share one scale, so that they can be compared.
const headings = plots => plots.map(([heading]) => [heading, "plot"]);
const plotsOf = (plots, pasts) => {
  const scales = plots.map(([, valuesOf, , least]) => highest(pasts.map(valuesOf), least));
  return (past, now) =>
    plots.map(([, valuesOf, words, , isBad], index) => {
      const tone = isBad && now[index] ? "bad" : "";
      const line = { values: valuesOf(past), colour: tone ? "--bad" : "--tide", isFilled: true };
      return make(
        "div",
        "",
        make("span", "now " + tone, words(now[index])),
        line.values && canvas("", { version: hours.version, most: scales[index], lines: [line] }, ""),
      );
    });
};
