// @ts-check
// The setup page. The types are those of src/calls.rs. Text from the machine is never parsed as HTML.

/**
 * @typedef {{id: string, name: string, description: string, contents: string, is_empty: boolean,
 *   is_boot_disk: boolean, obstacle: ?string, data_obstacle: ?string}} Disk
 * @typedef {{name: string, zone: string, admin_keys: string, invitation: ?string, disk: string,
 *   data_disks: string[], encrypt: boolean, tpm: boolean, settings: string[]}} Plan
 * @typedef {{name: string, addresses: string[], host_key: string, recovery_key: ?string,
 *   next_steps: string[]}} Outcome
 * @typedef {{waiting?: {disks: Disk[], error: ?string}, working?: {step: string},
 *   joining?: {problem: ?string}, done?: Outcome}} Stage
 */

const POLL_MS = 1000;
const KEY_FILE_BYTES_MAX = 16384;
const PRIVATE_KEY = 'This is a private key. Use the file whose name ends in .pub.';

/** @type {(id: string) => any} */
const byId = id => document.getElementById(id);
const fields = byId('plan').elements;

let code = '';
/** @type {Disk[]} */
let disks = [];
/** @type {Plan} The plan that the confirmation shows. */
let plan;
let pollTimer = 0;

/** @type {(tag: string, properties: object, ...children: (Node | string)[]) => HTMLElement} */
function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

/** @param {string} id */
function showView(id) {
  if (!byId(id).hidden) return;
  for (const view of document.querySelectorAll('.view')) view.toggleAttribute('hidden', view.id !== id);
  byId(id).querySelector('h1').focus();
  scrollTo(0, 0);
}

/** @param {string} text */
function showError(text) {
  byId('error').textContent = text;
}

/** @type {(action: string | object) => Promise<Stage>} */
async function call(action) {
  const body = JSON.stringify({credential: {code}, action});
  const answer = await fetch('/call', {method: 'POST', body}).then(response => response.json()).catch(() => {
    throw new Error('The machine does not respond. If it has restarted, follow its screen.');
  });
  if (answer.denied && byId('progress').hidden) showView('claim');
  if (!answer.state) throw new Error(answer.denied ?? answer.error);
  byId('host').textContent = answer.state.host;
  const key = answer.state.recovery_key ?? '';
  byId('recovery').hidden = !key;
  // Writing it again would clear the owner's selection.
  if (byId('recovery-key').textContent !== key) byId('recovery-key').textContent = key;
  return answer.state.stage;
}

/** Shows the view for a stage, and follows an installation. @param {Stage} stage */
function showStage({waiting, working, joining, done}) {
  clearTimeout(pollTimer);
  showError(waiting?.error ? `Setup has failed, and you can try again: ${waiting.error}` : '');
  if (done) return showOutcome(done);
  if (waiting) {
    listDisks(waiting.disks);
    return showView('plan');
  }
  byId('step').textContent = working?.step ?? ['Joining the cluster', joining?.problem].filter(Boolean).join(': ');
  byId('start-over').hidden = !joining;
  showView('progress');
  pollTimer = setTimeout(poll, POLL_MS);
}

function poll() {
  call('status').then(showStage, error => {
    showError(error.message);
    pollTimer = setTimeout(poll, 2 * POLL_MS);
  });
}

/** @param {Disk} disk */
function describe(disk) {
  const contents = disk.is_boot_disk ? 'This is the disk with the setup image.' : `Contents: ${disk.contents}`;
  return element('span', {className: 'disk'},
    element('strong', {}, disk.name),
    element('small', {}, disk.description),
    element('span', {className: disk.is_empty || disk.is_boot_disk ? '' : 'warn'}, contents));
}

/** Keeps the chosen disk, which the confirmation shows again. @param {Disk[]} current */
function listDisks(current) {
  const chosen = fields.disk?.value;
  disks = current;
  byId('disks').replaceChildren(...disks.map(disk => {
    const state = {disabled: Boolean(disk.obstacle), checked: !disk.obstacle && disk.name === chosen};
    const radio = element('input', {type: 'radio', name: 'disk', value: disk.name, required: true, ...state});
    const text = describe(disk);
    if (disk.obstacle) text.append(element('small', {}, `Cannot be the system disk: ${disk.obstacle}`));
    return element('label', {className: 'choice'}, radio, text);
  }));
  listDataDisks();
}

/** @returns {string[]} The names of the ticked extra disks. */
function tickedDisks() {
  return [...byId('data-disks').querySelectorAll(':checked')].map(box => box.value);
}

/** Offers the disks that remain once the system disk is chosen. */
function listDataDisks() {
  const [ticked, system] = [tickedDisks(), byId('disks').querySelector(':checked')?.value];
  const offered = disks.filter(disk => system && disk.name !== system && !disk.data_obstacle);
  byId('extra').hidden = !offered.length;
  byId('data-disks').replaceChildren(...offered.map(disk => {
    const box = element('input', {type: 'checkbox', value: disk.name, checked: ticked.includes(disk.name)});
    return element('label', {className: 'choice'}, box, describe(disk));
  }));
}

async function review() {
  if (fields.keys.value.includes('PRIVATE KEY')) throw new Error(PRIVATE_KEY);
  const stage = await call('status');
  if (!stage.waiting) return showStage(stage);
  listDisks(stage.waiting.disks);
  const disk = disks.find(one => one.name === fields.disk?.value);
  if (!disk) throw new Error('Choose the system disk.');
  const extra = disks.filter(one => tickedDisks().includes(one.name));
  const erased = [disk, ...extra];
  const joins = fields.cluster.value === 'join';
  plan = {
    name: fields.node.value,
    zone: fields.zone.value,
    admin_keys: fields.keys.value,
    invitation: joins ? fields.invitation.value : null,
    disk: disk.id,
    data_disks: extra.map(one => one.id),
    encrypt: fields.encrypt.checked,
    tpm: !byId('tpm').hidden && fields.tpm.checked,
    settings: fields.settings.value.split('\n').filter((/** @type {string} */ line) => line.trim()),
  };
  await call({check: plan});
  byId('confirm').reset();
  byId('summary').textContent = `The node ${plan.name} in zone ${plan.zone} will ${joins ? 'join the' : 'start a new'} ` +
    `cluster. Its ${extra.length ? 'disks' : 'disk'} will ${plan.encrypt ? '' : 'not '}be encrypted` +
    `${plan.tpm ? ', and unlocked by the TPM' : ''}.`;
  byId('erased').replaceChildren(...erased.map(one => element('p', {}, describe(one))));
  byId('consent').textContent = `Erase everything on ${erased.map(one => one.name).join(', ')}. This cannot be undone.`;
  showView('confirm');
}

/** @param {Outcome} outcome */
function showOutcome(outcome) {
  byId('ready').textContent = `${outcome.name} is ready`;
  byId('addresses').textContent = outcome.addresses.join('\n');
  byId('host-key').textContent = outcome.host_key;
  const parts = (/** @type {string} */ step) => step.split('`').map((text, at) => at % 2 ? element('code', {}, text) : text);
  byId('next-steps').replaceChildren(...outcome.next_steps.map(step => element('li', {}, ...parts(step))));
  byId('next-steps').parentElement.before(byId('recovery'));
  showView('done');
}

/** @type {(id: string, work: () => Promise<void>) => void} */
function onSubmit(id, work) {
  byId(id).addEventListener('submit', async (/** @type {Event} */ event) => {
    event.preventDefault();
    const button = byId(id).querySelector('[type=submit]');
    showError('');
    button.disabled = true;
    await work().catch(error => showError(error.message));
    button.disabled = false;
  });
}

onSubmit('claim', async () => {
  code = byId('claim').elements.code.value;
  showStage(await call('status'));
  sessionStorage.setItem('code', code); // A phone may reload a page that was in the background.
});
onSubmit('plan', review);
onSubmit('confirm', async () => showStage(await call({install: plan})));
onSubmit('progress', async () => showStage(await call('start_over')));
byId('back').addEventListener('click', () => {
  showError('');
  showView('plan');
});
byId('disks').addEventListener('change', listDataDisks);
for (const radio of fields.cluster) {
  radio.addEventListener('change', () => { fields.encrypt.checked = radio.value === 'join'; });
}
byId('plan').addEventListener('change', () => {
  byId('tpm').hidden = !fields.encrypt.checked || fields.cluster.value === 'join';
});
fields.file.addEventListener('change', async () => {
  const text = await fields.file.files[0]?.slice(0, KEY_FILE_BYTES_MAX).text() ?? '';
  const isPrivate = text.includes('PRIVATE KEY');
  showError(isPrivate ? PRIVATE_KEY : '');
  if (text && !isPrivate) fields.keys.value = text.trim();
});

/** The QR code has the setup code in its fragment. */
function start() {
  const known = location.hash.slice(1) || sessionStorage.getItem('code') || '';
  history.replaceState(null, '', '/');
  showView('claim');
  byId('claim').elements.code.value = known;
  if (known) byId('claim').requestSubmit();
}

addEventListener('hashchange', start);
start();
