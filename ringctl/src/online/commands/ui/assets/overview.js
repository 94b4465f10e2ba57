// The overview. Its parts come as HTML from the code of the doctor's bundle, which escapes every name.

import { address, api, failure, fill, h, loading, pause, waiting } from './common.js';

const REFRESH_MILLISECONDS = 2000;

/** Turns the names in the charts of prefixes and keys into links. */
function link(place) {
  for (const chart of place.querySelectorAll('figure')) {
    const title = chart.querySelector('h3').textContent;
    const [view, parameter] = title.endsWith('by prefix') ? ['keys', 'prefix'] : ['value', 'key'];
    for (const name of /(by prefix|keys)$/.test(title) ? chart.querySelectorAll('.row > span') : []) {
      const text = name.textContent;
      if (text !== '(other)') fill(name, h('a', { href: address(view, { [parameter]: text }) }, text));
    }
  }
}

export function overview(root, _, signal, source) {
  const places = {};
  const place = (name, text) => (places[name] = h(`div.part.${name}`, {}, text && waiting(text)));
  const show = async (part, refresh) => {
    for (const [name, html] of Object.entries(await api('overview', { part, refresh }, signal))) {
      // Replacing a part would take the keyboard's focus or the selection away.
      const selection = getSelection();
      const isSelected = !selection.isCollapsed && places[name].contains(selection.anchorNode);
      if (isSelected || places[name].contains(document.activeElement)) continue;
      places[name].innerHTML = html;
      link(places[name]);
    }
  };
  const once = (part, text, refresh) => loading(places[part], signal, () => show(part, refresh), text);
  if (!source.is_live) {
    fill(root, h('h1', {}, 'Overview'), place('stored'));
    return once('stored', 'Loading');
  }

  const examine = (refresh) => once('findings', 'The doctor is observing the members', refresh);
  const measure = (refresh) => once('space', 'Measuring', refresh);
  const again = (label, action) => h('button', { onclick: () => action(true) }, label);
  const state = h('div');
  const parts = h('div', {},
    place('facts', 'Contacting the members'),
    h('section.grid', {}, place('members')),
    h('h2', {}, 'Findings', again('Check again', examine)), place('findings'),
    h('h2', {}, 'Load'),
    h('section.grid', {}, place('charts'), place('load', 'Measuring'), place('methods')),
    h('h2', {}, 'Space', again('Measure again', measure)),
    h('section.grid', {}, place('space'), place('databases')));
  fill(root, h('h1', {}, 'Overview'), state, parts);

  let hasSlowParts = false;
  const showMembers = async () => {
    try {
      await show('members');
      fill(state);
      if (!hasSlowParts) [examine, measure].forEach((start) => start());
      hasSlowParts = true;
    } catch (cause) {
      fill(state, failure(cause));
    }
    parts.classList.toggle('stale', state.hasChildNodes());
    parts.hidden = !hasSlowParts;
  };
  const repeat = async (action) => {
    while (!signal.aborted) await Promise.all([document.hidden || action(), pause(REFRESH_MILLISECONDS)]);
  };
  repeat(showMembers);
  // The members' part reports the failures of both.
  repeat(() => show('load').catch(() => {}));
}
