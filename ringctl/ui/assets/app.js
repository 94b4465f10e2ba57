// The frame of the page, and the choice of the view by the address.

import { address, api, fill, go, h, levels, loading } from './common.js';
import { changes } from './changes.js';
import { history, value } from './key.js';
import { overview } from './overview.js';
import { keys, live, search } from './prefix.js';
import { space } from './space.js';
import { Tree } from './tree.js';

const VIEWS = new Map(Object.entries({ overview, keys, search, space, changes, live, value, history }));

const find = (selector) => document.querySelector(selector);
const main = find('main');
const field = find('#search');
const tree = new Tree(find('#tree'));
let source;
let controller;
let scope = '';

function route(event) {
  const [, name, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/);
  const view = VIEWS.has(name) ? name : 'overview';
  const parameters = { prefix: '', key: '', text: '', ...Object.fromEntries(new URLSearchParams(query)) };
  const hasTree = view !== 'overview';
  controller?.abort();
  controller = new AbortController();

  find('aside').hidden = !hasTree;
  const section = hasTree && view !== 'changes' ? 'keys' : view;
  for (const link of find('header nav').children) link.ariaCurrent = link.id === `to-${section}` ? 'page' : null;
  document.title = `${hasTree ? parameters.key || parameters.prefix || 'Keys' : 'Overview'} · ringctl`;
  scope = parameters.prefix;
  field.placeholder = scope ? `Search in ${scope.slice(levels(scope).at(-2)?.length ?? 0)}` : 'Search all keys';
  field.value = parameters.text;
  if (hasTree) tree.show(view, parameters, event && event.oldURL === event.newURL);

  // Each view gets its own element, so that a late response of the previous one shows nowhere.
  const root = h(`div.view.${view}`);
  const hadFocus = main.contains(document.activeElement);
  fill(main, root).scrollTop = 0;
  if (hadFocus) main.focus();
  VIEWS.get(view)(root, parameters, controller.signal, source);
}

function setTheme(theme) {
  const isDark = theme ? theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  const other = isDark ? 'light' : 'dark';
  document.documentElement.style.colorScheme = theme ?? '';
  find('#theme').textContent = isDark ? 'Light theme' : 'Dark theme';
  find('#theme').onclick = () => {
    localStorage.setItem('theme', other);
    setTheme(other);
  };
}

setTheme(localStorage.getItem('theme'));
matchMedia('(prefers-color-scheme: dark)').onchange = () => setTheme(localStorage.getItem('theme'));
find('#skip').onclick = () => main.focus();
find('form').onsubmit = (event) => {
  event.preventDefault();
  go(address(field.value ? 'search' : 'keys', { prefix: scope, text: field.value }));
};
addEventListener('click', (event) => {
  const isPlain = !(event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey);
  if (!isPlain || event.target.closest('a')?.href !== location.href) return;
  event.preventDefault();
  go(location.hash);
});
addEventListener('keydown', (event) => {
  if (event.key === '/' && !event.ctrlKey && !event.metaKey && event.target.tagName !== 'INPUT') {
    event.preventDefault();
    if (find('aside').hidden) location.hash = address('keys');
    find('aside').hidden = false;
    field.select();
    field.focus();
  } else if (event.target === field && event.key === 'ArrowDown') {
    event.preventDefault();
    tree.focus();
  }
});

loading(main, new AbortController().signal, async () => {
  source = await api('source', {});
  fill(find('#source'),
    h('span', { title: source.name }, source.name),
    h('span.chip', {}, source.is_live ? 'cluster' : `revision ${source.revision}`));
  addEventListener('hashchange', route);
  route();
});
