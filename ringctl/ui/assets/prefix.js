// The views of a prefix: its level, a search in it, and its live changes.

import {
  address, api, counted, failure, fill, go, h, heading, isPrefix, listing, loading, notice, number, pause, request,
  size, waiting,
} from './common.js';

/** The rows after which a listing waits for a click, and the changes that stay on the page. */
const PAGE_ROWS = 100;
const CHANGES_KEPT = 200;

/** Where the link of a prefix leads from a view. A measurement or a comparison goes on with that prefix. */
export function prefixAddress(prefix, view, { since, against, kind } = {}) {
  if (view === 'changes') return address(view, { prefix, since, against, kind });
  return address(view === 'space' ? view : 'keys', { prefix });
}

export function prefixHeading(prefix, view, source, parameters) {
  const tab = (label, name) => [label, prefixAddress(prefix, name, parameters), name === view];
  const tabs = [
    tab('Keys', 'keys'),
    view === 'search' && ['Search', location.hash, true],
    tab('Space', 'space'),
    tab('Changes', 'changes'),
    source.is_live && ['Live', address('live', { prefix }), view === 'live'],
  ];
  return heading(prefix, tabs.filter(Boolean), (parent) => prefixAddress(parent, view, parameters));
}

/** A table that is hidden while it has no rows. Headings that start with a blank are those of figures. */
export function table(...headings) {
  const body = h('tbody');
  const cells = headings.map((text) => h(text.startsWith(' ') ? 'th.figure' : 'th', { scope: 'col' }, text.trim()));
  return [h('table', {}, h('thead', {}, h('tr', {}, cells)), body), body];
}

export const figure = (text) => h('td.figure', {}, text);

/** Its length is relative to the table's `--largest`. */
export const bar = (amount) => h('i.meter', { style: `--amount:${amount}` });

const entryAddress = (entry) =>
  (isPrefix(entry) ? address('keys', { prefix: entry.name }) : address('value', { key: entry.name }));

/** Requests pages until there are enough new rows, and then offers the rest. */
export function paged(fetchPage, parameters, footer, signal, { add, progress, end }) {
  let from = '';
  const load = async () => {
    for (let added = 0; added < PAGE_ROWS;) {
      const page = await fetchPage({ ...parameters, from }, signal);
      add(page);
      added += page.entries.length;
      from = page.next;
      if (!from) return fill(footer, end());
      fill(footer, waiting(progress()));
    }
    fill(footer, h('button', { onclick: () => loading(footer, signal, load) }, 'Show more'));
  };
  return loading(footer, signal, load);
}

export function prefixForm(prefix, view = 'keys') {
  const input = h('input', { value: prefix, 'aria-label': 'Prefix', placeholder: '/app/', spellcheck: 'false' });
  const onsubmit = (event) => {
    event.preventDefault();
    go(address(view, { prefix: input.value }));
  };
  return h('form.jump', { onsubmit }, input, h('button', {}, 'Open this prefix'));
}

export function emptyPrefix(prefix, view) {
  return notice(prefix ? 'This prefix is empty' : 'There are no keys',
    prefix && [h('p', {}, 'No key starts with ', h('code', {}, prefix), '.'), prefixForm(prefix, view)]);
}

export async function keys(root, { prefix }, signal, source) {
  const [list, rows] = table('Name', ' Keys', ' Version', ' Revision');
  const footer = h('footer');
  let total = 0;
  let largest = 1;
  fill(root, prefixHeading(prefix, 'keys', source), list, footer);
  await paged(listing, { prefix }, footer, signal, {
    add: ({ entries }) => entries.forEach((entry) => {
      total += entry.keys ?? 1;
      const link = h('a', { href: entryAddress(entry) }, entry.name.slice(prefix.length) || entry.name);
      const cells = isPrefix(entry) ? [[number(entry.keys), bar(entry.keys)], '', '']
        : ['', number(entry.version), entry.revision];
      rows.append(h(isPrefix(entry) ? 'tr.prefix' : 'tr.key', {}, h('td.name', {}, link), cells.map(figure)));
      largest = Math.max(largest, entry.keys ?? 0);
      list.style.setProperty('--largest', largest);
    }),
    progress: () => 'Counting',
    end: () => (total ? h('p', {}, counted(total, 'key')) : emptyPrefix(prefix, 'keys')),
  });
  // Somebody who may read only one prefix cannot click their way there.
  footer.querySelector('.failure')?.append(prefixForm(prefix));
}

function marked(name, text) {
  const start = name.toLowerCase().indexOf(text.toLowerCase());
  const end = start + text.length;
  return start < 0 ? name : [name.slice(0, start), h('mark', {}, name.slice(start, end)), name.slice(end)];
}

export function search(root, { prefix, text }, signal, source) {
  const [list, rows] = table('Key', ' Version', ' Revision');
  const footer = h('footer');
  const others = h('p.toolbar', {},
    h('span', {}, 'Keys that contain ', h('code', {}, text)),
    prefix && h('a', { href: address('search', { text }) }, 'Search all keys'),
    h('a', { href: address('keys', { prefix: text }) }, 'Open as a prefix'),
    h('a', { href: address('history', { key: text }) }, 'Open as a deleted key'));
  let searched = 0;
  fill(root, prefixHeading(prefix, 'search', source), others, list, footer);
  paged((page) => api('search', page, signal), { prefix, text }, footer, signal, {
    add: (page) => {
      searched += page.searched;
      rows.append(...page.entries.map((entry) => h('tr', {},
        h('td.name', {}, h('a', { href: entryAddress(entry) }, marked(entry.name, text))),
        [number(entry.version), entry.revision].map(figure))));
    },
    progress: () => `Searched ${counted(searched, 'key')}`,
    end: () => (rows.children.length ? h('p', {}, `${number(rows.children.length)} of ${counted(searched, 'key')}`)
      : notice('No key matches', h('p', {}, `The search covers the names of ${counted(searched, 'key')}.`))),
  });
}

async function* batches(prefix, signal) {
  const reader = (await request('live', { prefix }, signal)).body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ''; ;) {
    const { value, done } = await reader.read().catch(() => ({ done: true }));
    if (done) throw { error: 'stopped' };
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const batch of lines.map((line) => JSON.parse(line))) {
      if (batch.error) throw batch;
      yield batch;
    }
  }
}

export async function live(root, { prefix }, signal, source) {
  const [list, rows] = table('Received', 'Change', 'Key', ' Size', ' Revision');
  const state = h('div', {}, waiting('Connecting'));
  const summary = h('span');
  const toggle = h('button', {}, 'Pause');
  let isPaused = false;
  let total = 0;
  let hadFailure = false;
  toggle.onclick = () => {
    isPaused = !isPaused;
    toggle.textContent = isPaused ? 'Resume' : 'Pause';
  };
  const row = (change) => h('tr', {},
    h('td.time', {}, new Date().toLocaleTimeString('en-GB')),
    h('td.kind', {}, h(`span.chip.${change.kind}`, {}, change.kind)),
    h('td.name', {}, h('a', { href: address('history', { key: change.key }) },
      change.key.slice(prefix.length) || change.key)),
    [change.kind === 'delete' ? '' : size(change.size), change.revision].map(figure));
  fill(root, prefixHeading(prefix, 'live', source), h('p.toolbar', {}, summary, toggle), state, list);
  while (!signal.aborted) {
    try {
      for await (const batch of batches(prefix, signal)) {
        total += batch.count;
        if (!isPaused) rows.prepend(...batch.changes.reverse().map(row));
        while (rows.children.length > CHANGES_KEPT) rows.lastChild.remove();
        summary.textContent = `${counted(total, 'change')} since this view was opened`
          + (total > rows.children.length ? `; ${number(rows.children.length)} are shown` : '')
          + (hadFailure ? '. Those during the outage are missing.' : '');
        if (total) fill(state);
        else if (!state.querySelector('.quiet')) fill(state, h('p.waiting.quiet', {}, 'Waiting for a change'));
      }
    } catch (cause) {
      hadFailure = true;
      fill(state, failure(cause));
      if (cause.error !== 'unreachable') return;
      await pause(2000);
    }
  }
}
