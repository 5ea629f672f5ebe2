// SPDX-License-Identifier: GPL-3.0-or-later
// Makes elements and keeps the page up to date. Text only ever becomes text nodes, so text that users wrote
// (names of files, output of scripts) cannot become markup.

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "ontoggle", "onpointermove", "onpointerleave"];

// Creates an element. Attributes that are false, null or undefined are omitted; so are such children.
export const h = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes = {}, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);
export const byId = (id) => document.getElementById(id);

const isGiven = (value) => value !== false && value !== null && value !== undefined;

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (isGiven(value)) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter(isGiven));
  return element;
}

// Gives `parent` these children, and changes only what differs: the focus, the scroll position and opened
// details stay. Elements with a `data-key` are recognised when their place changes.
export function show(parent, ...children) {
  update(parent, [...h("div", {}, children).childNodes]);
}

function update(parent, newChildren) {
  const newKeys = new Set(newChildren.map((node) => node.dataset?.key));
  const byKey = new Map();
  for (const child of [...parent.children]) {
    // To move the following elements past one that goes would cost them the focus.
    if (child.dataset.key && !newKeys.has(child.dataset.key)) child.remove();
    else if (child.dataset.key) byKey.set(child.dataset.key, child);
  }
  const discardCursor = () => {
    const next = cursor.nextSibling;
    cursor.remove();
    cursor = next;
  };
  let cursor = parent.firstChild;
  for (const node of newChildren) {
    const key = node.dataset?.key;
    while (byKey.has(key) && !cursor.dataset?.key) discardCursor();
    const old = key ? byKey.get(key) : cursor?.dataset?.key ? null : cursor;
    byKey.delete(key);
    if (!old || old.nodeName !== node.nodeName) {
      parent.insertBefore(node, cursor);
      continue;
    }
    if (old === cursor) cursor = cursor.nextSibling;
    else move(old, cursor);
    if (old.nodeType === Node.TEXT_NODE) {
      if (old.data !== node.data) old.data = node.data;
    } else {
      updateAttributes(old, node);
      update(old, [...node.childNodes]);
    }
  }
  while (cursor) discardCursor();
}

function move(element, before) {
  const focused = document.activeElement;
  element.parentNode.insertBefore(element, before);
  if (element.contains(focused)) focused.focus({ preventScroll: true });
}

function updateAttributes(old, node) {
  for (const { name } of [...old.attributes]) {
    // The user opens and closes details.
    if (!node.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
  }
  for (const name of HANDLERS) old[name] = node[name];
}
