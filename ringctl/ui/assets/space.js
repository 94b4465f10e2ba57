// What fills a prefix: its sub-prefixes by size, and its largest keys.

import { address, api, counted, fill, h, loading, notice, number, size } from './common.js';
import { bar, emptyPrefix, figure, prefixForm, prefixHeading, table } from './prefix.js';

/** The prefix below which values may be read. It is in no address, so that no link puts that load on a server. */
let allowed;

function prefixes(prefix, { prefixes: listed, other, has_more_prefixes: hasMore, lacks_history: lacksHistory }) {
  const [list, rows] = table('Prefix', ' Keys', ' Size', ...(lacksHistory ? [] : [' History']), ' ');
  const bytes = (usage) => usage.live + usage.history;
  const row = (name, usage) => {
    const bound = usage.is_lower_bound ? '>' : '';
    const figures = [number(usage.keys), size(usage.live), !lacksHistory && size(usage.history)].filter(Boolean);
    return h('tr.prefix', {},
      h('td.name', {}, name), figures.map((text) => figure(bound + text)), h('td.share', {}, bar(bytes(usage))));
  };
  const link = ({ name }) => h('a', { href: address('space', { prefix: name }) }, name.slice(prefix.length));
  const rest = h('em', {}, hasMore ? 'Smaller prefixes, and keys at this level' : 'Keys at this level');
  fill(rows, listed.map((usage) => row(link(usage), usage)), listed.length > 0 && bytes(other) > 0 && row(rest, other));
  list.style.setProperty('--largest', Math.max(...[...listed, other].map(bytes)));
  return list;
}

function largest(prefix, keys) {
  const [list, rows] = table('Largest keys', ' Version', ' Size', ' ');
  // The start of a long key is all that the member reports, and a search finds the rest.
  const target = ({ name, is_cut: isCut }) =>
    (isCut ? address('search', { prefix, text: name }) : address('value', { key: name }));
  fill(rows, keys.map((key) => h('tr', {},
    h('td.name', {}, h('a', { href: target(key) }, key.name.slice(prefix.length) || key.name, key.is_cut && '…')),
    figure(number(key.version)), figure(size(key.size)), h('td.share', {}, bar(key.size)))));
  list.style.setProperty('--largest', keys[0]?.size);
  return list;
}

function summary({ total, stopped_at: stoppedAt, lacks_history: lacksHistory }, again) {
  const history = lacksHistory ? '; the history is not measured' : `, and ${size(total.history)} of history`;
  return [
    stoppedAt && h('p.old', {}, `Only the keys before ${stoppedAt} were read in time. Choose a longer prefix.`),
    h('p.toolbar', {},
      h('span', {}, `${size(total.live)} in ${counted(total.keys, 'key')}${history}`),
      h('button', { onclick: again }, 'Measure again')),
  ];
}

export function space(root, { prefix }, signal, source) {
  const body = h('div');
  const allow = () => {
    allowed = prefix;
    measure();
  };
  const load = async () => {
    const usage = await api('space', { prefix, asked: allowed !== undefined && prefix.startsWith(allowed) }, signal);
    if (usage.needs_values) {
      return fill(body, notice('Measuring reads every value of this prefix',
        h('p', {}, 'etcd reports no sizes, and ringd reports them only to the role root.'),
        h('button', { onclick: allow }, 'Read the values')));
    }
    if (!usage.total.live && !usage.total.history) return fill(body, emptyPrefix(prefix, 'space'));
    fill(body, summary(usage, measure), prefixes(prefix, usage), largest(prefix, usage.largest),
      h('footer', {}, 'Sizes are those of keys and values, before compression.'));
  };
  const measure = async () => {
    await loading(body, signal, load, 'Measuring');
    body.querySelector('.failure.denied')?.append(prefixForm(prefix, 'space'));
  };
  fill(root, prefixHeading(prefix, 'space', source), body);
  measure();
}
