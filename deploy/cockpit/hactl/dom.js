// Builds elements and updates the page with them. A string always becomes a text node or an attribute's value.

/** @typedef {Node | string | number | false | null | undefined} Part */
/** @typedef {Part | Part[] | Part[][]} Content */
/** @typedef {string | number | boolean | null | undefined | ((event: Event) => void)} Property */

/**
 * The attribute `style` is set through the CSS object model, because Cockpit's security policy forbids inline styles.
 * @param {string} selector A tag with optional classes, such as "p.note".
 * @param {Record<string, Property>} properties
 * @param {Content[]} content
 */
export function h(selector, properties = {}, ...content) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(properties)) {
    if (typeof value === "function") Object.assign(element, { [name]: value });
    else if (name === "style") element.style.cssText = String(value);
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const part of content.flat(2)) {
    if (part || part === 0) element.append(part instanceof Node ? part : String(part));
  }
  return element;
}

/**
 * Changes only what differs, so that an update keeps the focus, the selection and the scroll position.
 * @param {Element} parent
 * @param {Content[]} content
 */
export function show(parent, ...content) {
  updateChildren(parent, h("div", {}, ...content));
}

/** @param {Element} present @param {Element} wanted */
function updateChildren(present, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, index) => {
    const old = present.childNodes[index];
    if (!old) present.append(child);
    else if (old instanceof Text && child instanceof Text) {
      if (old.data !== child.data) old.data = child.data;
    } else if (old instanceof HTMLElement && child instanceof HTMLElement && isSameThing(old, child)) {
      updateElement(old, child);
    } else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (present.childNodes.length > children.length) present.lastChild?.remove();
}

/** @param {HTMLElement} one @param {HTMLElement} other */
function isSameThing(one, other) {
  return one.tagName === other.tagName && one.dataset.key === other.dataset.key;
}

/** @param {HTMLElement} present @param {HTMLElement} wanted */
function updateElement(present, wanted) {
  for (const name of new Set([...present.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === "open" || value === present.getAttribute(name)) continue; // The user opens and closes details.
    if (name === "style") present.style.cssText = wanted.style.cssText;
    else if (value === null) present.removeAttribute(name);
    else present.setAttribute(name, value);
  }
  present.onclick = wanted.onclick;
  present.onchange = wanted.onchange;
  updateChildren(present, wanted);
}
