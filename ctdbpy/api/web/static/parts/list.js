// SPDX-License-Identifier: GPL-3.0-or-later
// Tables. A list is one with a search, sorting, pages, and a menu for each row. On a phone each row is a card.
//
// A column is { title, value, cell, isNumber }. `value(row)` is what search and sorting use, and what the cell
// shows unless `cell(row)` is given. A column may be false. The first one is the heading of its row.

import { h } from "../dom.js";
import { formatCount } from "../format.js";
import { redraw } from "../store.js";
import { note } from "./elements.js";
import { menuButton } from "./menu.js";

const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true, sensitivity: "base" });

// By the id of a list: { text, column, direction, page }.
const choices = new Map();

// `key(row)` identifies a row, and names it for screen readers. `menu(row)` returns its items.
export function list(id, { rows, key, columns: allColumns, menu, what, empty }) {
  if (!choices.has(id)) choices.set(id, { text: "", column: null, direction: 1, page: 0 });
  const chosen = choices.get(id);
  const choose = (changes) => {
    Object.assign(chosen, { page: 0 }, changes);
    redraw();
  };
  if (!rows.length && !chosen.text) return h("p", { class: "empty", "data-key": id }, empty);

  const columns = allColumns.filter(Boolean);
  const found = sorted(matching(rows, columns, chosen.text), columns.find((each) => each.title === chosen.column), chosen.direction);
  chosen.page = Math.max(0, Math.min(chosen.page, Math.ceil(found.length / PAGE_ROWS) - 1));
  const first = chosen.page * PAGE_ROWS;
  const shown = found.slice(first, first + PAGE_ROWS);
  const sortButton = ({ title, isNumber }) => {
    const direction = title === chosen.column ? -chosen.direction : isNumber ? -1 : 1;
    return h("button", { type: "button", class: "sort", onclick: () => choose({ column: title, direction }) }, title);
  };
  const sortOf = ({ title }) => title === chosen.column && (chosen.direction > 0 ? "ascending" : "descending");
  const pageButton = (words, page, isPossible) =>
    h("button", { type: "button", "aria-disabled": String(!isPossible), onclick: () => isPossible && choose({ page }) }, words);

  return h("div", { class: "list", "data-key": id },
    h("div", { class: "toolbar" },
      h("input", { type: "search", value: chosen.text, placeholder: `Search ${what}`, "aria-label": `Search ${what}`, oninput: (event) => choose({ text: event.target.value }) }),
      h("span", { class: "note" }, found.length > PAGE_ROWS && `${formatCount(first + 1)}–${formatCount(first + shown.length)} of `, formatCount(found.length), found.length < rows.length ? " found" : " in all"),
      found.length > PAGE_ROWS && [pageButton("Previous", chosen.page - 1, first > 0), pageButton("Next", chosen.page + 1, first + PAGE_ROWS < found.length)]),
    shown.length ? table({ rows: shown, key, columns, menu, sortButton, sortOf }) : note("Nothing matches the search."));
}

export function table({ rows, key, columns: allColumns, menu, sortButton = (column) => column.title, sortOf = () => false }) {
  const columns = allColumns.filter(Boolean);
  const kindOf = (column) => column.isNumber && "number";
  const content = (column, row) => (column.cell ?? column.value)(row);
  const renderRow = (row) => h("tr", { "data-key": key(row) },
    h("th", { scope: "row" }, content(columns[0], row)),
    columns.slice(1).map((column) => h("td", { "data-title": column.title, class: kindOf(column) }, content(column, row))),
    menu && h("td", { class: "row-menu" }, menuButton(key(row), menu(row))));
  return h("table", { class: "cards" },
    h("thead", {}, h("tr", {},
      columns.map((column) => h("th", { scope: "col", class: kindOf(column), "aria-sort": sortOf(column) }, sortButton(column))),
      menu && h("th", { scope: "col", class: "row-menu" }, h("span", { class: "unseen" }, "Actions")))),
    h("tbody", {}, rows.map(renderRow)));
}

function matching(rows, columns, text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return rows;
  const searched = columns.filter((column) => !column.isNumber);
  return rows.filter((row) => {
    const all = searched.map((column) => column.value(row)).join("\n").toLowerCase();
    return words.every((word) => all.includes(word));
  });
}

function sorted(rows, column, direction) {
  if (!column) return rows;
  const compare = column.isNumber ? (a, b) => (a ?? -1) - (b ?? -1) : (a, b) => collator.compare(a ?? "", b ?? "");
  return rows.map((row) => [column.value(row), row]).sort(([a], [b]) => direction * compare(a, b)).map(([, row]) => row);
}
