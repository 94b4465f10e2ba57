// What the views share: elements, addresses, requests and their failures.
//
// Keys are in ringctl's printable form throughout, and reach the document only as text nodes.

/** Creates an element. `tag` may have classes, as in `p.note`. Strings among the children become text. */
export function h(tag, attributes = {}, ...children) {
  const [name, ...classes] = tag.split('.');
  const element = document.createElement(name);
  element.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element[key] = value;
    else if (value !== undefined && value !== null) element.setAttribute(key, value);
  }
  return fill(element, ...children);
}

/** Replaces an element's children, and leaves out those that are false or missing. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child || child === 0));
  return element;
}

/** Gives an element the children of `model`. It changes only what differs, which keeps the selection and the focus. */
export function update(element, model) {
  const children = [...model.childNodes];
  children.forEach((child, index) => {
    const old = element.childNodes[index];
    if (!old) element.append(child);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== child.data) old.data = child.data;
    } else if (!old.isEqualNode(child)) {
      old.getAttributeNames().filter((name) => !child.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
      for (const { name, value } of child.attributes) old.setAttribute(name, value);
      update(old, child);
    }
  });
  while (element.childNodes.length > children.length) element.lastChild.remove();
}

function withQuery(path, parameters) {
  const encode = (value) => encodeURIComponent(String(value).toWellFormed()).replaceAll('%2F', '/');
  const given = Object.entries(parameters).filter(([, value]) => value);
  return path + (given.length ? '?' : '') + given.map(([name, value]) => `${name}=${encode(value)}`).join('&');
}

export const address = (view, parameters = {}) => withQuery(`#/${view}`, parameters);

/** Opens an address. A browser ignores the one that it shows, but the user wants that view anew. */
export function go(hash) {
  const { href } = new URL(hash, location.href);
  if (href === location.href) dispatchEvent(new HashChangeEvent('hashchange', { oldURL: href, newURL: href }));
  else location.hash = hash;
}

export const isPrefix = (entry) => typeof entry.keys === 'number';

/** A deleted key's value is in the snapshot of a comparison, or else in its history. */
export const deletedAddress = (key, against) => address(against ? 'value' : 'history', { key, against });

/** The prefixes of a name, shortest first. A slash at the very beginning is no level. */
export function levels(name) {
  return [...name.matchAll(/\//g)].filter(({ index }) => index > 0).map(({ index }) => name.slice(0, index + 1));
}

export const number = (value) => value.toLocaleString('en');

export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? '' : 's'}`;

export function size(bytes) {
  if (bytes < 1000) return `${bytes} B`;
  const [value, unit] = bytes < 1e6 ? [bytes / 1e3, 'kB'] : bytes < 1e9 ? [bytes / 1e6, 'MB'] : [bytes / 1e9, 'GB'];
  return `${value.toFixed(value < 10 ? 1 : 0)} ${unit}`;
}

export const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Throws an object whose `error` is a key of `FAILURES`. */
export async function request(name, parameters, signal) {
  const response = await fetch(withQuery(`api/${name}`, parameters), { signal }).catch(() => {
    throw { error: 'stopped' };
  });
  if (response.ok) return response;
  throw await response.json().catch(() => ({ error: 'stopped' }));
}

export const api = async (name, parameters, signal) => (await request(name, parameters, signal)).json();

const listings = new Map();

/** A page of a level. The tree and the table share a request in flight, since a server counts the keys for each. */
export async function listing(parameters, signal) {
  const query = withQuery('', parameters);
  if (!listings.has(query)) listings.set(query, api('list', parameters).finally(() => listings.delete(query)));
  const page = await listings.get(query);
  signal?.throwIfAborted();
  return page;
}

export const FAILURES = {
  denied: ['Access denied', 'The credentials that ringctl was started with do not allow this.'],
  unreachable: ['The cluster cannot be reached', ''],
  tls: ['ringctl needs other TLS flags', 'The cluster responds. Start ringctl ui again with these flags.'],
  stopped: ['ringctl ui has stopped', 'Start it again, and open the new address that it prints.'],
  failed: ['The request failed', ''],
};

export function notice(title, ...children) {
  return h('div.notice', { role: 'status' }, h('h2', {}, title), children);
}

export function failure(cause, retry) {
  const [title, text] = FAILURES[cause.error] ?? FAILURES.failed;
  const messages = [cause.causes ?? [], cause.message].flat().filter(Boolean);
  return h(`div.notice.failure.${cause.error ?? 'failed'}`, { role: 'alert' },
    h('h2', {}, title),
    text && h('p', {}, text),
    messages.map((message) => h('p', {}, h('code', {}, message))),
    retry && h('button', { onclick: retry }, 'Try again'));
}

export const waiting = (text) => h('p.waiting', { role: 'status' }, text);

/** Runs `load` with a note in `place`, and shows a failure there. */
export async function loading(place, signal, load, text = 'Loading') {
  const hadFocus = place.contains(document.activeElement);
  fill(place, waiting(text));
  try {
    await load();
  } catch (cause) {
    if (!signal.aborted) fill(place, failure(cause, () => loading(place, signal, load, text)));
  }
  if (!hadFocus) return;
  // The last page has no button, and the next Tab must not start from the top.
  place.tabIndex = -1;
  (place.querySelector('button') ?? place).focus({ preventScroll: true });
}

export function copyButton(text, label = 'Copy') {
  const button = h('button', {}, label);
  button.onclick = async () => {
    const isCopied = await navigator.clipboard.writeText(text()).then(() => true, () => false);
    button.textContent = isCopied ? 'Copied' : 'Not allowed';
    await pause(1200);
    button.textContent = label;
  };
  return button;
}

/** A name as links to its prefixes, above tabs, each of which is a label, an address and whether it is current. */
export function heading(name, tabs, prefixAddress = (prefix) => address('keys', { prefix })) {
  const prefixes = levels(name);
  const links = prefixes.map((prefix, index) =>
    h('a', { href: prefixAddress(prefix) }, prefix.slice(prefixes[index - 1]?.length ?? 0)));
  return [
    h('h1.path', {}, name ? [links, name.slice(prefixes.at(-1)?.length ?? 0)] : 'All keys'),
    h('nav.tabs', { 'aria-label': 'Parts' }, tabs.map(tab)),
  ];
}

export const tab = ([label, href, isCurrent]) => h('a', { href, 'aria-current': isCurrent ? 'page' : null }, label);
