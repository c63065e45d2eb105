// Builds and updates the page. Sections describe their content with h, and patch applies the differences to the
// document, so that an update keeps the focus, the selection and the scroll positions. A string always becomes a text
// node; nothing is parsed as markup.

const svgNamespace = "http://www.w3.org/2000/svg";

// descriptions maps each DOM node that patch created to the description that it shows.
const descriptions = new WeakMap();

export const $ = (selector) => document.querySelector(selector);

// h describes an element. The name may have classes, as in "p.muted". Three attributes are special: key identifies the
// element in a list whose items move, and onclick and onsubmit are functions. Children are descriptions, strings, numbers
// or arrays of them. Attributes and children that are false, null or undefined are left out.
export function h(name, attributes, ...children) {
  const [tag, ...classes] = name.split(".");
  const { key, onclick, onsubmit, ...rest } = attributes ?? {};
  return { tag, key, onclick, onsubmit, children, attributes: { class: classes.join(" ") || null, ...rest } };
}

const absent = (value) => value === false || value === null || value === undefined;

// flatten gives each child an id: its key, or else its position, which does not depend on whether its siblings are absent.
function flatten(children, path = "") {
  return children.flatMap((child, i) => {
    if (absent(child)) return [];
    if (Array.isArray(child)) return flatten(child, `${path}${i}.`);
    if (typeof child !== "object") return { id: `${path}${i}`, text: String(child) };
    return { ...child, id: `${path}${child.key ?? i} ${child.tag}` };
  });
}

function create(parent, { tag }) {
  if (!tag) return document.createTextNode("");
  if (tag === "svg" || parent.namespaceURI === svgNamespace) return document.createElementNS(svgNamespace, tag);
  return document.createElement(tag);
}

function update(node, description) {
  const old = descriptions.get(node);
  descriptions.set(node, description);
  if (!description.tag) {
    if (old?.text !== description.text) node.data = description.text;
    return;
  }
  for (const name in { ...old?.attributes, ...description.attributes }) {
    const value = description.attributes[name];
    if (value === old?.attributes[name]) continue;
    if (absent(value)) node.removeAttribute(name);
    else node.setAttribute(name, value);
  }
  node.onclick = description.onclick ?? null;
  node.onsubmit = description.onsubmit ?? null;
  patch(node, ...description.children);
}

// hasSelection reports whether the user has selected text that starts in node.
export function hasSelection(node) {
  const selection = getSelection();
  return !selection.isCollapsed && node.contains(selection.anchorNode);
}

// patch makes the children of parent match the descriptions.
export function patch(parent, ...children) {
  const existing = [...parent.childNodes];
  const byID = new Map(existing.map((node) => [descriptions.get(node)?.id, node]));
  const wanted = new Set();
  for (const description of flatten(children)) {
    const node = byID.get(description.id) ?? create(parent, description);
    byID.delete(description.id);
    update(node, description);
    wanted.add(node);
  }
  for (const node of existing) {
    if (!wanted.has(node)) node.remove();
  }
  let next = parent.firstChild;
  for (const node of wanted) {
    // Moving a node would drop its focus and selection, so its siblings move around it.
    const stays = node === next || (node.isConnected && (node.contains(document.activeElement) || hasSelection(node)));
    if (stays) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}
