// SPDX-License-Identifier: GPL-3.0-or-later
// Buttons and menus. An item is { name, words, run }; one that the session may not run is undefined.

import { byId, h } from "../dom.js";
import { actionOf } from "../session.js";

const GAP_PX = 4;

// The item for an action. Its form opens next, hence the ellipsis.
export const item = (name, run) => actionOf(name) && { name, words: `${actionOf(name).title}…`, run };

export const button = (each, kind) => each && h("button", { type: "button", class: kind, "data-key": each.name, "data-action": each.name, onclick: () => each.run() }, each.words);

export function menuButton(subject, allItems, words = "⋯") {
  const items = allItems.filter(Boolean);
  const open = (event) => openMenu(event.currentTarget, items);
  return items.length > 0 && h("button", { type: "button", class: "menu-button", "data-key": "menu", "data-menu": subject, "aria-haspopup": "menu", "aria-label": `Actions for ${subject}`, onclick: open }, words);
}

const menu = byId("menu");
let opener = null;

function openMenu(source, items) {
  opener = source;
  const choose = (each) => {
    closeMenu();
    each.run();
  };
  menu.setAttribute("aria-label", source.getAttribute("aria-label"));
  menu.replaceChildren(...items.map((each) => h("button", { type: "button", role: "menuitem", tabindex: -1, "data-action": each.name, onclick: () => choose(each) }, each.words)));
  menu.showPopover();
  const [box, own] = [source.getBoundingClientRect(), menu.getBoundingClientRect()];
  const fitsBelow = box.bottom + GAP_PX + own.height < innerHeight;
  menu.style.top = `${Math.max(GAP_PX, fitsBelow ? box.bottom + GAP_PX : box.top - GAP_PX - own.height)}px`;
  menu.style.left = `${Math.max(GAP_PX, box.right - own.width)}px`;
  menu.firstChild.focus();
}

function closeMenu() {
  menu.hidePopover();
  opener.focus();
}

menu.addEventListener("keydown", (event) => {
  const items = [...menu.children];
  const index = items.indexOf(document.activeElement);
  const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
  if (next !== undefined) items.at(next % items.length).focus();
  else if (["Tab", "Escape"].includes(event.key)) closeMenu();
  else return;
  event.preventDefault();
});
