// The legend that several plots share. A series is a broker or an instance, and has the same line in each of those plots:
// { key, name, past, values, fault }, with one value per plot for the selected moment. A broker that is down has a word in `fault`.

const HEALTHY_NAMED_MIN = 3;
// Many lines cannot be told apart, so only some are named: all that are down, the highest of each plot, and those with most clients.
const namedOf = all => {
  const down = all.filter(series => series.fault), rest = all.filter(series => !series.fault);
  const ranked = index => [...rest].sort((one, other) => (other.values[index] ?? -1) - (one.values[index] ?? -1));
  const leaders = all[0].values.flatMap((_, index) => ranked(index).slice(0, 1).filter(series => series.values[index]));
  const best = [...new Set([...leaders, ...ranked(0)])].slice(0, Math.max(HEALTHY_NAMED_MIN, COLOURS - down.length));
  return all.filter(series => series.fault || best.includes(series));
};
// For each legend, the numbers of the lines by the keys of their series. A series keeps its line for as long as it is named.
const lineNumbers = { broker: new Map(), instance: new Map() };
const assignLines = (numbers, named) => {
  for (const key of numbers.keys()) if (!named.some(series => series.key === key)) numbers.delete(key);
  for (const series of named) {
    const taken = new Set(numbers.values());
    const number = numbers.get(series.key) ?? named.findIndex((_, index) => !taken.has(index));
    numbers.set(series.key, number);
    // Where a colour repeats, it has another dash pattern.
    series.line = { colour: "--line-" + number % COLOURS, dash: DASHES[(number + Math.floor(number / COLOURS)) % COLOURS] };
  }
};
// A long address wraps before its port.
const wrappable = name => name.split(/(?=:\d+$)/).flatMap(part => [foreign(part, 80), make("wbr")]);
const legendOf = (noun, plots, named, total) => [
  table(
    "Legend of each " + noun,
    [[noun], ...plots.map(([heading]) => [heading.replace(/,? /, "\n")])],
    named.map(series => [
      series.key,
      [
        canvas("swatch", { most: 1, lines: [{ ...series.line, values: [.5, .5], width: 2 }] }, ""),
        make("span", "", series.fault && make("span", "bad", series.fault + " "), wrappable(series.name)),
      ],
      ...plots.map(([, , words], index) => words(series.values[index])),
    ]),
  ),
  total > named.length && soft("and " + counted(total - named.length, "more " + noun) + " in grey"),
];
