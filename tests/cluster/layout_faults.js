// SPDX-License-Identifier: GPL-3.0-or-later
// Runs in the page. Its value is a list of what scrolls sideways, and of the texts and controls that overlap.

(() => {
  const TOLERANCE_PX = 2;
  const root = document.querySelector("dialog[open]") ?? document.body;
  const describe = (element) => element.outerHTML.slice(0, 80);

  // The part of a box that its ancestors do not cut off. What the view has below the screen counts, too.
  function clip({ left, right, top, bottom }, element) {
    for (let each = element; each !== document.documentElement; each = each.parentElement) {
      const style = getComputedStyle(each);
      if (style.clipPath !== "none") return null;
      if (style.overflowY === "visible") continue;
      const outer = each.getBoundingClientRect();
      [left, right] = [Math.max(left, outer.left), Math.min(right, outer.right)];
      if (each.id !== "view") [top, bottom] = [Math.max(top, outer.top), Math.min(bottom, outer.bottom)];
    }
    return { left, right, top, bottom, element, isInView: Boolean(element.closest("#view")) };
  }

  function* boxes() {
    for (const control of root.querySelectorAll("button, input, select, textarea")) {
      if (control.checkVisibility()) yield clip(control.getBoundingClientRect(), control);
    }
    for (const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT); walker.nextNode();) {
      const { parentElement: parent, data } = walker.currentNode;
      if (!data.trim() || !parent.checkVisibility() || parent.closest("button, select, textarea")) continue;
      const range = new Range();
      range.selectNode(walker.currentNode);
      for (const box of range.getClientRects()) yield clip(box, parent);
    }
  }

  // A text that ends in an ellipsis has two boxes.
  const overlap = (a, b) => a.element !== b.element && a.isInView === b.isInView
    && Math.min(a.right, b.right) - Math.max(a.left, b.left) > TOLERANCE_PX
    && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > TOLERANCE_PX;

  const containers = [document.documentElement, ...root.querySelectorAll("#view, #ask-body, #verdict, #jobs, .card")];
  const faults = containers.filter((each) => each.scrollWidth > each.clientWidth + 1).map((each) => `too wide: ${describe(each)}`);
  const shown = [...boxes()].filter(Boolean);
  for (const [index, a] of shown.entries()) {
    const other = shown.slice(0, index).find((b) => overlap(a, b));
    if (other) faults.push(`overlap: ${describe(a.element)} and ${describe(other.element)}`);
  }
  return faults;
})();
