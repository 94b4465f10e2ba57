// What was created, changed and deleted under a prefix, since a revision or against a snapshot.

import { address, api, counted, deletedAddress, fill, go, h, loading, notice, number, tab } from './common.js';
import { command, diff } from './diff.js';
import { figure, paged, prefixAddress, prefixForm, prefixHeading, table } from './prefix.js';

const KINDS = { create: 'created', update: 'changed', delete: 'deleted' };

function chooser({ prefix, since, against, kind }, baselines) {
  const input = h('input', { id: 'since', value: since, required: '', inputmode: 'numeric', pattern: ' *[0-9]+ *' });
  const onsubmit = (event) => {
    event.preventDefault();
    go(address('changes', { prefix, since: input.value.trim(), kind }));
  };
  const oldest = address('changes', { prefix, since: baselines.oldest, kind });
  const choices = [
    tab([`Since the oldest, ${baselines.oldest}`, oldest, !against && since === baselines.oldest]),
    baselines.against
      && tab([`Against ${baselines.against.name}`, address('changes', { prefix, against: 1, kind }), against]),
  ];
  return h('form.toolbar.baseline', { onsubmit },
    h('span', {}, h('label', { for: 'since' }, 'Since revision'), input, h('button', {}, 'Compare'),
      h('small', {}, `The latest is ${baselines.current}`)),
    h('nav.choices', { 'aria-label': 'Earlier states' }, choices));
}

/** Why there is nothing to compare with, if so. */
function obstacle({ since, against }, baselines) {
  const { oldest, current } = baselines;
  const range = h('p', {}, `The history has revisions ${oldest} to ${current}.`);
  const further = !baselines.against
    && h('p', {}, 'To compare with a snapshot, start the page with ', h('code', {}, '--against FILE'), '.');
  if (against) return !baselines.against && notice('There is no snapshot to compare with', further);
  if (!/^\d+$/.test(since)) return notice('Choose an earlier state', range, further);
  if (BigInt(since) > BigInt(current)) return notice(`Revision ${since} is in the future`, range);
  const title = `Revision ${since} ${BigInt(since) ? 'is compacted' : 'does not exist'}`;
  return BigInt(since) < BigInt(oldest) && notice(title, range, further);
}

/** A changed key lacks a command only for this cause. */
function noCommand() {
  return h('p.remark', {}, 'No command line can hold the zero byte in this key; restore a prefix of it instead.');
}

/** A key's row, and below it the place of its diff. The values are read only when that is opened. */
function rows(entry, { prefix, since, against }, signal) {
  const key = entry.name;
  const place = h('div.change');
  const details = h('tr.details', { hidden: '' }, h('td', { colspan: 4 }, place));
  const load = (reveal) => loading(place, signal, async () => {
    const change = await api('change', { key, since, against, reveal }, signal);
    const label = change.revert_deletes ? 'Delete the key' : 'Restore';
    fill(place, change.revert ? command(change.revert, label) : noCommand(), diff(change, load));
  });
  const button = h('button', { 'aria-expanded': false }, 'Diff');
  button.onclick = () => {
    details.hidden = !details.hidden;
    button.ariaExpanded = !details.hidden;
    if (!details.hidden) load();
  };
  const href = entry.kind === 'delete' ? deletedAddress(key, against) : address('history', { key });
  const link = h('a', { href }, key.slice(prefix.length) || key);
  const kind = h('td.kind', {}, h(`span.chip.${entry.kind}`, {}, KINDS[entry.kind]));
  return [h('tr', {}, kind, h('td.name', {}, link), figure(entry.revision), figure(button)), details];
}

/** The command for the whole prefix, and what it would delete. `isPartial` says that there may be more changes. */
function revertAll(text, counts, isPartial) {
  const created = counted(counts.create, 'created key');
  const deleted = isPartial ? `all created keys (${number(counts.create)} so far)` : created;
  const deletes = isPartial || counts.create > 0;
  const onlyDeletes = !isPartial && !counts.update && !counts.delete;
  return text && [
    command(text, onlyDeletes ? 'Delete all' : 'Restore all'),
    h('p', {}, 'It undoes every kind of change under this prefix',
      deletes && [', and so ', h('strong', {}, `deletes ${deleted}`)], '. It asks first, and skips keys with a lease.'),
  ];
}

function filter(parameters) {
  const choice = ([kind, label]) =>
    tab([label, prefixAddress(parameters.prefix, 'changes', { ...parameters, kind }), kind === parameters.kind]);
  const choices = [[undefined, 'all'], ...Object.entries(KINDS)].map(choice);
  return h('nav.choices.kinds', { 'aria-label': 'Kinds of changes' }, choices);
}

function compare(place, parameters, baselines, signal) {
  const { prefix, since, against, kind } = parameters;
  const baseline = against ? `${baselines.against.name}, revision ${baselines.against.revision}` : `revision ${since}`;
  const [list, body] = table('Change', 'Key', ' Revision', ' ');
  const summary = h('div.summary');
  const footer = h('footer');
  const counts = { create: 0, update: 0, delete: 0 };
  let compared = 0;
  const hasChanges = () => Object.values(counts).some(Boolean);
  const add = (page) => {
    compared += page.compared;
    Object.entries(page.counts).forEach(([name, count]) => (counts[name] += count));
    body.append(...page.entries.flatMap((entry) => rows(entry, parameters, signal)));
    const totals = Object.entries(counts).map(([name, count]) => `${number(count)} ${KINDS[name]}`).join(', ');
    fill(summary, hasChanges() && [
      h('h2', {}, `${totals} since ${baseline}${page.next ? ', so far' : ''}`),
      revertAll(page.revert, counts, Boolean(page.next)),
      filter(parameters),
    ]);
  };
  const isAhead = against && BigInt(baselines.against.revision) > BigInt(baselines.current);
  const doubt = 'The snapshot has a later revision. It is newer, of another cluster, or from before a restore.';
  fill(place, isAhead && h('p.old', {}, doubt), summary, list, footer);
  paged((page) => api('changes', page, signal), { prefix, since, against, kind }, footer, signal, {
    add,
    progress: () => `Compared ${counted(compared, 'key')}`,
    end: () => {
      const note = h('p', {}, `Compared ${counted(compared, 'key')} by revision, without reading values.`);
      if (body.children.length) return note;
      return notice(hasChanges() ? 'No change is of this kind' : `Nothing has changed since ${baseline}`, note);
    },
  });
}

export async function changes(root, parameters, signal, source) {
  const body = h('div');
  fill(root, prefixHeading(parameters.prefix, 'changes', source, parameters), body);
  await loading(body, signal, async () => {
    const baselines = { ...await api('baselines', { prefix: parameters.prefix }, signal), against: source.against };
    const result = h('div', {}, obstacle(parameters, baselines));
    fill(body, chooser(parameters, baselines), result);
    if (!result.hasChildNodes()) compare(result, parameters, baselines, signal);
  });
  body.querySelector(':scope > .failure.denied')?.append(prefixForm(parameters.prefix, 'changes'));
}
