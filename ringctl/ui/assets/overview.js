// The overview. Its parts come as HTML from the code of the doctor's bundle, which escapes every name.

import { FAILURES, address, api, failure, fill, h, levels, loading, pause, update, waiting } from './common.js';
import { command } from './diff.js';

const REFRESH_MILLISECONDS = 2000;
/** How often the findings are renewed, and how soon it is noticed that they must be. */
const FINDINGS_MILLISECONDS = 300_000;
const EXAMINATION_POLL_MILLISECONDS = 200;
/** If a cluster probe takes this long, the last one is no longer shown. */
const SILENCE_MILLISECONDS = 8000;
/** The levels of the prefixes in the charts. A key counts only for its longest prefix among them. */
const CHART_LEVELS = 2;

/** Parses a part, and turns the names in its charts of prefixes and keys into links. */
function parse(html) {
  const part = h('div');
  part.innerHTML = html;
  for (const chart of part.querySelectorAll('figure')) {
    const title = chart.querySelector('h3').textContent;
    const labels = /(by prefix|keys)$/.test(title) ? [...chart.querySelectorAll('.row > span')] : [];
    const names = labels.map((label) => label.textContent);
    const hasHiddenRows = chart.querySelector('.empty');
    const link = (name) => {
      if (title.endsWith('keys')) return h('a', { href: address('value', { key: name }) }, name);
      const isParent = names.some((other) => other !== name && other.startsWith(name))
        || (hasHiddenRows && levels(name).length < CHART_LEVELS);
      const href = address(title.startsWith('Space') ? 'space' : 'keys', { prefix: name });
      return [h('a', { href }, name), isParent && h('small', {}, ' without its sub-prefixes')];
    };
    names.forEach((name, index) => name !== '(other)' && fill(labels[index], link(name)));
  }
  return part;
}

function stored(root, signal) {
  const place = h('div.part.stored');
  fill(root, h('h1', {}, 'Overview'), place);
  loading(place, signal, async () => {
    update(place, parse((await api('overview', { part: 'stored' }, signal)).stored));
  });
}

/** Gives each command of a finding its button, and moves the names of passed and invisible checks to `details`. */
function arrange(findings, details) {
  findings.querySelectorAll('code.command').forEach((code) => code.replaceWith(command(code.textContent)));
  fill(details, [...findings.querySelectorAll('.finding:is(.passed, .hidden)')]);
}

/** The overview of a cluster. It shows a judgement only while the last cluster probe supports it. */
class Dashboard {
  #signal;
  #places = {};
  #state = h('div');
  #parts;
  /** Stands for the members' state in the last cluster probe. It is missing while they are unknown. */
  #situation;
  #examined = {};
  /** The situation in which the space was measured. */
  #measured;
  #isMeasuring = false;
  #watchesWrites = false;

  constructor(root, signal) {
    const place = (name, text) => (this.#places[name] = h(`div.part.${name}`, {}, text && waiting(text)));
    const again = (label, onclick) => h('button', { onclick }, label);
    this.#signal = signal;
    this.#parts = h('div', { hidden: '' },
      place('problems'),
      h('section.grid', {}, place('members')),
      h('details', {}, h('summary', {}, 'Details'), place('facts'), place('checks')),
      h('h2', {}, 'Findings', again('Check again', () => this.#forgetFindings())), place('findings'),
      h('h2', {}, 'Load'),
      h('section.grid', {}, place('charts'), place('load', 'Measuring'), place('methods')),
      h('h2', {}, 'Space', again('Measure again', () => this.#measure(true))),
      h('section.grid', {}, place('space'), place('databases')));
    fill(root, h('h1.unseen', {}, 'Overview'), place('health'), this.#state, this.#parts);
    this.#places.health.role = 'status';
    this.#places.space.onclick = ({ target }) => {
      if (target.matches('.ask')) this.#measure(true);
    };
    this.#places.load.onclick = ({ target }) => {
      if (!target.matches('.ask')) return;
      this.#watchesWrites = true;
      target.replaceWith(waiting('Watching'));
    };
    this.#withdraw('unchecked', 'Contacting the members…');
    // A hidden page is not refreshed, so what it showed last may be hours old.
    const onVisibility = () => document.hidden && this.#withdraw('unchecked', 'Contacting the members…');
    document.addEventListener('visibilitychange', onVisibility, { signal });
    this.#repeat(() => this.#probeCluster(), REFRESH_MILLISECONDS);
    this.#repeat(() => this.#examine(), EXAMINATION_POLL_MILLISECONDS);
    // The cluster probe reports the failures of both.
    this.#repeat(() => this.#show('load', this.#watchesWrites).catch(() => {}), REFRESH_MILLISECONDS);
  }

  async #repeat(action, milliseconds) {
    while (!this.#signal.aborted) await Promise.all([document.hidden || action(), pause(milliseconds)]);
  }

  async #show(part, asked) {
    update(this.#places[part], parse((await api('overview', { part, asked }, this.#signal))[part]));
  }

  async #measure(asked) {
    if (this.#isMeasuring) return;
    this.#isMeasuring = true;
    this.#measured = this.#situation;
    await loading(this.#places.space, this.#signal, () => this.#show('space', asked), 'Measuring');
    this.#isMeasuring = false;
  }

  /** Takes every judgement off the page. */
  #withdraw(level, sentence, ...details) {
    this.#situation = undefined;
    this.#parts.hidden = true;
    fill(this.#places.health, h(`p.${level}`, {}, sentence));
    fill(this.#state, details);
  }

  #forgetFindings() {
    this.#examined = {};
    fill(this.#places.findings, waiting('The doctor is observing the members'));
    fill(this.#places.checks);
  }

  async #probeCluster() {
    const silence = setTimeout(() => this.#withdraw('unchecked', 'Waiting for the members…'), SILENCE_MILLISECONDS);
    try {
      const { situation, ...parts } = await api('overview', { part: 'members' }, this.#signal);
      if (document.hidden) return;
      if (situation !== this.#situation) this.#forgetFindings();
      this.#situation = situation;
      Object.entries(parts).forEach(([name, html]) => update(this.#places[name], parse(html)));
      this.#parts.hidden = false;
      fill(this.#state);
      // An alarm must not stand beside the sizes from before it.
      if (situation !== this.#measured) this.#measure();
    } catch (cause) {
      const [title, advice] = FAILURES[cause.error] ?? FAILURES.failed;
      const text = [advice, cause.message].filter(Boolean).join('\n');
      // The same failure stays as it is, so that its flags can be selected.
      const isShown = !this.#situation && this.#state.textContent === text;
      if (!isShown) this.#withdraw('critical', `${title}.`, h('p.cause', {}, text));
    } finally {
      clearTimeout(silence);
    }
  }

  async #examine() {
    const { situation, time } = this.#examined;
    if (!this.#situation || (situation === this.#situation && Date.now() - time < FINDINGS_MILLISECONDS)) return;
    try {
      const result = await api('overview', { part: 'findings' }, this.#signal);
      // The members have changed meanwhile, or the next cluster probe will show that they have.
      if (result.situation !== this.#situation) return this.#forgetFindings();
      fill(this.#places.findings, [...parse(result.findings).childNodes]);
      arrange(this.#places.findings, this.#places.checks);
    } catch (cause) {
      this.#forgetFindings();
      fill(this.#places.findings, failure(cause));
    }
    this.#examined = { situation: this.#situation, time: Date.now() };
  }
}

export function overview(root, _, signal, source) {
  return source.is_live ? new Dashboard(root, signal) : stored(root, signal);
}
