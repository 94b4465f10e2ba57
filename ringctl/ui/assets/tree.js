// The tree of prefixes. It loads one page of a level at a time, and has the keyboard of an ARIA tree.

import { FAILURES, address, deletedAddress, fill, h, isPrefix, levels, listing, number } from './common.js';
import { prefixAddress } from './prefix.js';

const TAIL = 8;

/** A prefix has `keys`, which is NaN until its parent's listing has counted them. */
const createNode = (entry, parent) => ({ ...entry, parent, children: [], next: '', isOpen: false, isLoaded: false });

export class Tree {
  #element;
  #root = createNode({ name: '', keys: NaN });
  #selected;
  /** The node that Tab reaches. */
  #active;
  #rows = new Map();
  #view;
  #parameters;
  /** The earlier state of a comparison. The tree also has what was deleted since then. */
  #baseline = {};

  constructor(element) {
    this.#element = element;
    element.onkeydown = (event) => this.#onKey(event);
  }

  /** Follows a view. With `isRepeated`, or for another comparison, the open levels are read again. */
  show(view, parameters, isRepeated) {
    const { since, against } = view === 'changes' ? parameters : {};
    const isOutdated = isRepeated || since !== this.#baseline.since || against !== this.#baseline.against;
    this.#view = view;
    this.#parameters = parameters;
    this.#baseline = { since, against };
    const open = (node) => (node.isOpen ? [node, ...node.children.flatMap(open)] : []);
    if (isOutdated) open(this.#root).forEach((node) => this.#load(node, ''));
    this.#select(parameters.key || parameters.prefix, !parameters.key);
  }

  /** Opens the path to a key or prefix, even if the pages that list it are not loaded or not allowed. */
  async #select(name, asPrefix) {
    // What only an earlier address has put into the tree may not exist.
    for (let node = this.#selected; node?.parent; node = node.parent) {
      const isGuessed = !node.isListed && !node.children.length && !name.startsWith(node.name);
      if (isGuessed) node.parent.children = node.parent.children.filter((child) => child !== node);
    }
    const path = [this.#root];
    for (const prefix of levels(name)) path.push(this.#child(path.at(-1), { name: prefix, keys: NaN }));
    if (name && !asPrefix) path.push(this.#child(path.at(-1), { name, keys: null }));
    const selected = (this.#selected = this.#active = path.at(-1));
    await Promise.all(path.filter(isPrefix).map((node) => this.#open(node)));
    if (this.#selected === selected) this.#rows.get(selected)?.scrollIntoView({ block: 'nearest' });
  }

  focus() {
    this.#element.querySelector('[tabindex="0"]')?.focus();
  }

  #child(parent, entry) {
    const known = parent.children.find((child) => child.name === entry.name);
    if (!known) parent.children.push(createNode(entry, parent));
    return known ?? parent.children.at(-1);
  }

  async #open(node) {
    const wasOpen = node.isOpen;
    node.isOpen = true;
    // A level is read again whenever it is opened, because a cluster changes.
    if (!(wasOpen && (node.isLoading || node.isLoaded))) await this.#load(node, '');
    else this.#draw();
    if (!wasOpen && node.children.length === 1 && isPrefix(node.children[0])) await this.#open(node.children[0]);
  }

  /** The main view explains a baseline that cannot be read, and the tree then has the present keys. */
  #list(parameters) {
    return listing({ ...parameters, ...this.#baseline }).catch((cause) => {
      if (cause.error !== 'failed') throw cause;
      return listing(parameters);
    });
  }

  async #load(node, from) {
    // A later load of the same level replaces this one.
    const attempt = (node.attempt = Symbol());
    node.isLoading = true;
    node.failure = null;
    this.#draw();
    try {
      let page = { entries: [], next: from };
      do page = await this.#list({ prefix: node.name, from: page.next });
      while (page.next && !page.entries.length);
      if (attempt !== node.attempt) return;
      const listed = page.entries.map((entry) => Object.assign(this.#child(node, entry), entry));
      listed.forEach((child) => (child.isListed = true));
      const others = node.children.filter((child) => !listed.includes(child));
      const earlier = others.filter((child) => from && child.isListed);
      const unlisted = others.filter((child) => !earlier.includes(child) && this.#selected.name.startsWith(child.name));
      unlisted.forEach((child) => (child.isListed = false));
      Object.assign(node, { children: [...earlier, ...listed, ...unlisted], next: page.next, isLoaded: true });
      // A slow cluster answers in parts.
      if (page.next && earlier.length + listed.length < 100) return await this.#load(node, page.next);
    } catch (cause) {
      if (attempt !== node.attempt) return;
      node.failure = (FAILURES[cause.error] ?? FAILURES.failed)[0];
    }
    node.isLoading = false;
    this.#draw();
  }

  #toggle(node) {
    if (!node.isOpen) return this.#open(node);
    node.isOpen = false;
    this.#draw();
  }

  #draw() {
    const hadFocus = this.#element.contains(document.activeElement);
    this.#rows = new Map();
    this.#addRows(this.#root, 1);
    fill(this.#element, [...this.#rows.values()]);
    const active = this.#rows.get(this.#active) ?? this.#rows.get(this.#active?.parent) ?? this.#element.firstChild;
    active?.setAttribute('tabindex', 0);
    if (hadFocus) active?.focus({ preventScroll: true });
  }

  #address(node) {
    if (isPrefix(node)) return prefixAddress(node.name, this.#view, this.#parameters);
    return node.is_deleted ? deletedAddress(node.name, this.#baseline.against) : address('value', { key: node.name });
  }

  #addRows(node, level) {
    const shared = { role: 'treeitem', 'aria-level': level, tabindex: -1, style: `--level:${level}` };
    for (const child of node.children) {
      const label = child.name.slice(node.name.length) || child.name;
      const toggle = (event) => {
        event.preventDefault();
        this.#toggle(child);
      };
      const attributes = {
        href: this.#address(child),
        title: child.name,
        'aria-expanded': isPrefix(child) ? child.isOpen : null,
        'aria-selected': child === this.#selected,
      };
      this.#rows.set(child, h('a', { ...shared, ...attributes },
        isPrefix(child) ? h('i.twisty', { onclick: toggle }) : h('i.leaf'),
        // The end of a long name often tells it from its neighbours.
        h('span', {}, h('span', {}, [...label].slice(0, -TAIL).join('')), [...label].slice(-TAIL).join('')),
        child.is_deleted ? h('small.deleted', {}, 'deleted') : child.keys > 0 && h('small', {}, number(child.keys))));
      if (child.isOpen) this.#addRows(child, level + 1);
    }
    const label = node.isLoading ? 'Loading…'
      : node.failure ?? (node.next ? 'Show more' : !node.children.length && 'No keys');
    if (label) {
      node.last ??= { parent: node };
      const onclick = () => {
        this.#active = node.children.at(-1);
        if (!node.isLoading) this.#load(node, node.next);
      };
      this.#rows.set(node.last, h('button', { ...shared, onclick }, label));
    }
  }

  #onKey(event) {
    const nodes = [...this.#rows.keys()];
    const index = [...this.#rows.values()].indexOf(event.target);
    const node = nodes[index];
    const move = (target) => {
      if (!this.#rows.has(target)) return;
      event.target.tabIndex = -1;
      this.#active = target;
      this.#rows.get(target).tabIndex = 0;
      this.#rows.get(target).focus();
    };
    const actions = {
      ArrowDown: () => move(nodes[index + 1]),
      ArrowUp: () => move(nodes[index - 1]),
      Home: () => move(nodes[0]),
      End: () => move(nodes.at(-1)),
      ArrowRight: () => isPrefix(node) && (node.isOpen ? move(nodes[index + 1]) : this.#toggle(node)),
      ArrowLeft: () => (node.isOpen ? this.#toggle(node) : move(node.parent)),
    };
    if (node && actions[event.key] && !event.altKey) {
      event.preventDefault();
      this.#active = node;
      actions[event.key]();
    }
  }
}
