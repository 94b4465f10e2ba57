// The views of one key: its value, and its history.

import { address, api, copyButton, counted, fill, h, heading, loading, notice, size, tab } from './common.js';
import { command, diff } from './diff.js';

const FORMATS = { yaml: 'YAML', json: 'JSON', text: 'Text', hex: 'Hex' };
/** The parts of a line in each format: what precedes a name, the name, and the rest. */
const NAMES = {
  yaml: /^(\s*(?:- )*)([\w./-]+:|"(?:[^"\\]|\\.)*":)( .*|)$/,
  json: /^(\s*)("(?:[^"\\]|\\.)*":)( .*)$/,
  hex: /^()(\w{8})(.*)$/,
};

function keyHeading(key, view) {
  const tabs = [['Value', 'value'], ['History', 'history']];
  return heading(key, tabs.map(([label, name]) => [label, address(name, { key }), name === view]));
}

function line(text, format) {
  const parts = NAMES[format]?.exec(text);
  if (!parts) return h(format === 'yaml' && text.startsWith('#') ? 'div.comment' : 'div', {}, text);
  const isLiteral = format !== 'hex' && /^ (-?[\d.e+]+|true|false|null),?$/.test(parts[3]);
  return h('div', {}, parts[1], h('span.field', {}, parts[2]), isLiteral ? h('span.literal', {}, parts[3]) : parts[3]);
}

/** Folds `managedFields`, which is often half of an object. */
function lines(text, format) {
  const texts = text.replace(/\n$/, '').split('\n');
  const rows = texts.map((each) => line(each, format));
  const metadata = format === 'yaml' ? texts.indexOf('metadata:') : -1;
  const start = metadata < 0 ? -1 : texts.indexOf('  managedFields:', metadata);
  const end = texts.findIndex((each, index) => index > start && !/^ {2}[ -]/.test(each));
  if (start >= 0 && end > start) {
    const folded = rows.splice(start + 1, end - start - 1);
    const button = h('button.fold', {}, `show ${counted(folded.length, 'line')}`);
    button.onclick = () => {
      rows[start].after(...folded);
      button.remove();
    };
    rows[start].append(button);
  }
  return rows;
}

function lease({ id, granted, remaining }) {
  if (remaining < 0) return `${id}, ended`;
  if (granted === null) return id;
  return remaining === null ? `${id}, granted for ${granted} s` : `${id}, ${remaining} of ${granted} s left`;
}

function facts(version) {
  const inflated = version.content?.inflated;
  const pairs = [
    ['Revision', version.revision],
    ['Created', version.created],
    ['Version', version.version],
    ['Size', size(version.size) + (inflated ? `, compressed from ${size(inflated)}` : '')],
    ['Lease', version.lease ? lease(version.lease) : 'none'],
    ['Time', version.time],
  ];
  const shown = pairs.filter(([, text]) => text);
  return h('dl.facts', {}, shown.map(([term, text]) => h('div', {}, h('dt', {}, term), h('dd', {}, text))));
}

function secret(reveal) {
  return notice('This value may be a secret', h('p', {}, 'It has not been sent to the browser.'),
    h('button', { onclick: reveal }, 'Show it'));
}

function missing(key, revision, cause, source) {
  const title = cause === 'compacted' ? `Revision ${revision} is compacted`
    : revision ? `This key did not exist at revision ${revision}` : 'This key does not exist';
  return notice(title, h('p', {}, 'Its ', h('a', { href: address('history', { key }) }, 'history'),
    ' has the versions that are left', source.against && `, and those in ${source.against.name}`, '.'));
}

/** The key whose value was asked for. It is in no address, so that no link or reload reveals one. */
let revealed;
addEventListener('hashchange', () => {
  if (new URLSearchParams(location.hash.split('?')[1]).get('key') !== revealed) revealed = undefined;
});

export function value(root, { key, revision, format, against }, signal, source) {
  const body = h('div');
  const read = (more) =>
    api('value', { key, revision, format, against, reveal: revealed === key, ...more }, signal);
  const setRevealed = (name) => () => {
    revealed = name;
    loading(body, signal, load);
  };
  const content = (version) => {
    const { formats, format: shown } = version.content;
    const code = h(`div.code.${shown}`, { tabindex: 0, role: 'region', 'aria-label': 'Value' });
    const footer = h('footer');
    let text = '';
    const add = (part) => {
      text += part.text;
      lines(part.text, shown).forEach((row) => code.append(row));
      const more = async () => {
        const later = await read({ offset: part.next });
        if (later.revision !== version.revision) throw { message: 'the key has changed; reload the page' };
        add(later.content);
      };
      fill(footer, part.next && h('button', { onclick: () => loading(footer, signal, more) }, 'Show more'));
    };
    add(version.content);
    const choices = formats.map((name) =>
      tab([FORMATS[name], address('value', { key, revision, format: name, against }), name === shown]));
    const toolbar = h('div.toolbar', {},
      h('nav.choices', { 'aria-label': 'Formats' }, choices),
      h('button', { onclick: setRevealed() }, 'Hide'),
      copyButton(() => text, version.content.next ? 'Copy what is shown' : 'Copy'));
    return version.size ? [toolbar, code, footer] : notice('The value is empty');
  };
  const load = async () => {
    const version = await read();
    if (version.missing) return fill(body, missing(key, revision, version.missing, source));
    const moment = [revision && `revision ${revision}`, against && source.against.name].filter(Boolean).join(' in ');
    fill(body,
      moment && h('p.old', {}, `As of ${moment}. `,
        h('a', { href: address('value', { key, format }) }, 'Show the latest value')),
      facts(version),
      command(version.revert, 'Restore'),
      version.content ? content(version) : secret(setRevealed(key)));
  };
  fill(root, keyHeading(key, 'value'), body);
  loading(body, signal, load);
}

export function history(root, { key }, signal, source) {
  const list = h('div');
  const footer = h('footer');
  const gap = h('p.gap', {}, `The history is compacted here. Anything below is from ${source.against?.name}.`);
  /** The revision of the last version in the list. */
  let oldest;
  const setRevealed = (isRevealed) => {
    revealed = isRevealed ? key : undefined;
    history(root, { key }, signal, source);
    document.querySelector('main').focus();
  };
  const card = (version, against) => h('article.version', {},
    h('h2', {},
      h(`span.chip.${version.kind}`, {}, version.kind),
      `Revision ${version.revision}`,
      h('small', {}, [
        version.kind !== 'delete' && `version ${version.version} · ${size(version.size)}`,
        version.time,
        against && `from ${source.against.name}`,
      ].filter(Boolean).join(' · ')),
      version.kind !== 'delete' && h('a', { href: address('value', { key, revision: version.at, against }) }, 'Value')),
    command(version.revert, 'Restore'),
    diff(version, setRevealed));
  const load = async (revision, against) => {
    const page = await api('history', { key, revision, against, reveal: revealed === key }, signal);
    const versions = page.versions.filter((version) => !oldest || BigInt(version.revision) < oldest);
    list.append(...versions.map((version) => card(version, against)));
    if (versions.length) oldest = BigInt(versions.at(-1).revision);
    // The snapshot may have what the source has compacted.
    if (page.end === 'compacted' && source.against && !against) {
      list.append(gap);
      return load(undefined, 1);
    }
    if (page.end === 'more' && !versions.length) return load(page.next, against);
    const onclick = () => loading(footer, signal, () => load(page.next, against));
    const more = (label) => h('button', { onclick }, label);
    const compacted = 'Anything earlier has been compacted.';
    const ends = {
      more: () => more('Show older versions'),
      created: () => more('Look for versions before its creation'),
      compacted: () => h('p', {}, compacted),
      first: () => h('p', {}, against ? 'The snapshot has no earlier version.' : 'There is no earlier version.'),
    };
    fill(footer, oldest ? ends[page.end]()
      : notice('This key has no history', page.end === 'compacted' && h('p', {}, compacted)));
  };
  fill(root, keyHeading(key, 'history'), list, footer);
  loading(footer, signal, load);
}
