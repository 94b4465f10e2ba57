// A diff of two values, and the command that restores one of them.

import { copyButton, fill, h } from './common.js';

/** A command whose lines do not break at the hyphens of a flag. */
export function command(text, label) {
  const words = text?.split(/(?<= )(?=--)/).map((word) => h('span', {}, word));
  return text && h('div.revert', {}, label && h('small', {}, label), h('code', {}, words), copyButton(() => text));
}

function lines({ diff: text, is_cut: isCut }) {
  if (!text) return h('p.remark', {}, 'The value is the same.');
  const kinds = { '+': 'div.added', '-': 'div.removed', '@': 'div.hunk', '#': 'div.comment' };
  const rows = text.replace(/\n$/, '').split('\n').map((each) => h(kinds[each[0]] ?? 'div', {}, each));
  return [
    h('div.code.diff', { tabindex: 0, role: 'region', 'aria-label': 'Changes' }, rows),
    isCut && h('p.remark', {}, 'The diff is longer; the command ', h('code', {}, 'history --diff'), ' prints it all.'),
  ];
}

/** Shows nothing for a version that has no predecessor. `setRevealed` loads the change again. */
export function diff(change, setRevealed) {
  if (!('diff' in change)) {
    const reveal = h('button', { onclick: () => setRevealed(true) }, 'Show them');
    return change.is_withheld && h('p.remark', {}, 'The changes may show a secret. ', reveal);
  }
  const body = h('div');
  const toggle = h('button');
  const show = (isFolded) => {
    fill(body, lines(isFolded ? change : change.unfolded));
    toggle.textContent = isFolded ? 'Show managedFields' : 'Fold managedFields';
    toggle.onclick = () => show(!isFolded);
  };
  show(true);
  const hide = h('button', { onclick: () => setRevealed(false) }, 'Hide');
  return [body, h('p.remark.actions', {}, hide, change.unfolded && toggle)];
}
