import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { items, titlesOf } from './items.ts';
import { continued, fileOf, type Report, readReport } from './report.ts';
import { runTasks, type Task } from './run.ts';
import { features, withStatus, withTables } from './tables.ts';
import { taskOf } from './tasks.ts';

const h200 = { name: 'NVIDIA H200', memoryMiB: 143_771 };
const reportOf = (changes: Partial<Report> = {}): Report => ({
  commit: 'a'.repeat(40),
  version: '1.1.0',
  hasUncommittedChanges: false,
  isDryRun: false,
  startedAt: '2027-01-01T00:00:00Z',
  gpus: [h200],
  host: {},
  python: {},
  items: {},
  ...changes,
});

describe('a run of gpu-report @linux', () => {
  let directory: string;
  beforeEach(() => (directory = mkdtempSync(path.join(tmpdir(), 'hayate-report-'))));
  afterEach(() => rmSync(directory, { recursive: true }));
  const inside = (name: string) => path.join(directory, name);
  const options = () => ({ file: inside('report.json'), logDirectory: directory, jobs: 1 });
  const run = (tasks: Task[], report: Report, signal = new AbortController().signal) =>
    runTasks(tasks, report, { ...options(), signal, log() {} });
  const statuses = () =>
    Object.entries(readReport(options().file).items).map(([name, { status }]) => `${name} ${status}`);

  const task = (name: string, code: string, timeoutSeconds = 50, kind: 'bench' | 'tests' = 'bench') =>
    ({ name, kind, args: ['-e', code], env: {}, timeoutSeconds }) satisfies Task;
  const measuring = (name: string) =>
    task(name, `fs.appendFileSync('${inside('ran')}', '${name}'); console.log('{"bench":"b","results":[7]}')`);
  /** Starts a daemon, as MPS does, and hangs. */
  const hanging = (name: string, timeoutSeconds?: number) =>
    task(
      name,
      `const { pid } = child_process.spawn('/bin/sleep', ['600'], { detached: true, stdio: 'ignore' });
       fs.writeFileSync('${inside('new')}', String(pid)); fs.renameSync('${inside('new')}', '${inside('pid')}')`,
      timeoutSeconds,
    );
  async function daemon(): Promise<string> {
    while (!existsSync(inside('pid'))) await sleep(20);
    return readFileSync(inside('pid'), 'utf8');
  }
  async function ended(pid: string): Promise<void> {
    const isRunning = () => existsSync(`/proc/${pid}`) && readFileSync(`/proc/${pid}/cmdline`).length > 0;
    while (await Promise.try(isRunning).catch(() => false)) await sleep(20);
  }

  it('goes on after a failure and a timeout, and keeps the figures and the errors', async () => {
    const event = JSON.stringify(['fail', { title: 't', fullTitle: 's t', err: 'wrong' }]);
    const tasks = [
      task('a', `console.log('${event}'); process.exit(1)`, 50, 'tests'),
      task('b', 'setInterval(() => {}, 1000)', 0.2),
      task('no-tests', '', 50, 'tests'),
      task('no-figures', `console.error('Allocator (GPU_0_bfc) ran out of memory trying to allocate 9GiB')`),
      measuring('c'),
    ];
    await run(tasks, reportOf());
    assert.deepEqual(statuses(), ['a failed', 'b timed out', 'no-tests skipped', 'no-figures failed', 'c passed']);
    assert.partialDeepStrictEqual(readReport(options().file).items, {
      a: { tests: { 's t': 'wrong' } },
      'no-figures': { allocatorStalls: 1 },
      c: { figures: [7] },
    });
  });

  it('does not pass an item with a skipped test, and runs it again', async () => {
    const passing = `console.log('${JSON.stringify(['pass', { title: 't', fullTitle: 's t' }])}')`;
    const report = reportOf();
    await run([task('a', `${passing}; console.log('  skipped: no root')`, 50, 'tests')], report);
    assert.partialDeepStrictEqual(report.items, { a: { status: 'partly skipped', reason: 'no root' } });
    await run([task('a', passing, 50, 'tests')], report);
    assert.deepEqual(statuses(), ['a passed']);
  });

  it('does not record the item that it interrupts, and leaves no process of it', async () => {
    const interrupt = new AbortController();
    const running = run([measuring('a'), hanging('b'), measuring('c')], reportOf(), interrupt.signal);
    const pid = await daemon();
    interrupt.abort();
    await running;
    assert.deepEqual(statuses(), ['a passed']);
    await ended(pid);
  });

  it('does not record an item during which the code changed', async () => {
    const isCurrent = () => readFileSync(inside('ran'), 'utf8') === 'a';
    const { signal } = new AbortController();
    await runTasks(['a', 'b'].map(measuring), reportOf(), { ...options(), signal, isCurrent, log() {} });
    assert.deepEqual(statuses(), ['a passed']);
  });

  it('continues only the results of the same changes, and keeps their Python versions', () => {
    const saved = reportOf({ diffHash: 'a', python: { torch: '2' }, items: { a: { status: 'failed' } } });
    assert.deepEqual(continued(saved, reportOf({ diffHash: 'a' })), saved);
    assert.deepEqual(continued(saved, reportOf({ diffHash: 'b' })).items, {});
  });

  it('loses only its current item to SIGKILL, and continues with it', async () => {
    const first = [[measuring('a'), hanging('b')], reportOf(), options()].map((each) => JSON.stringify(each));
    writeFileSync(
      inside('main.mjs'),
      `import { runTasks } from '${new URL('./run.ts', import.meta.url).href}';
       await runTasks(${first[0]}, ${first[1]}, { ...${first[2]}, signal: new AbortController().signal, log() {} });`,
    );
    const child = spawn(process.execPath, [inside('main.mjs')], { stdio: 'inherit' });
    const pid = await daemon();
    child.kill('SIGKILL');
    await once(child, 'exit');
    await run(['a', 'b', 'c'].map(measuring), readReport(options().file));
    assert.deepEqual(statuses(), ['a passed', 'b passed', 'c passed']);
    assert.equal(readFileSync(inside('ran'), 'utf8'), 'abc');
    await ended(pid);
  });
});

describe('the items of gpu-report', () => {
  const named = (name: string) => items.find((item) => item.name === name)!;
  const host = { python: 'python3', modules: { torch: '2' }, testFiles: [], env: {} };
  const gpus = ['GPU-a', 'GPU-b'].map((uuid) => ({ uuid, memoryMiB: 24_000 }));

  it('give each GPU test to one item, also a new one', () => {
    const takers = (title: string) =>
      items.filter(({ work }) => 'titles' in work && titlesOf(work).test(title)).map(({ name }) => name);
    assert.deepEqual(takers('nodes @gpu train despite five kills'), ['five-kills']);
    assert.deepEqual(takers('cuDNN attention @gpu matches'), ['attention']);
    const bfloat16 = (model: string) => takers(`BFloat16 against autocast, over 1,000 tokens @gpu ${model}: has`);
    assert.deepEqual(['glm4', 'gpt2', 'vit'].map(bfloat16), [['bfloat16-a-gl'], ['bfloat16-gm-o'], ['bfloat16-p-z']]);
    assert.deepEqual(takers('a new suite @gpu works'), ['other-tests']);
    assert.deepEqual(takers('a new suite @native works'), []);
  });

  it('exist for every feature of the status table', () => {
    const used = Object.values(features).flatMap(({ one = [], several = [] }) => [...one, ...several]);
    assert.deepEqual(
      used.filter((name) => named(name) === undefined),
      [],
    );
  });

  it('are skipped with the reason if the host cannot run them', () => {
    const reasonOf = (name: string, count: number) =>
      Reflect.get(taskOf(named(name), { ...host, gpus: gpus.slice(0, count) }), 'skipped');
    assert.match(reasonOf('five-kills', 1), /needs a GPU with 70 GiB/);
    assert.match(reasonOf('bert', 1), /python3 lacks transformers, peft/);
    assert.match(reasonOf('all-reduce', 1), /several GPUs/);
    assert.equal(reasonOf('all-reduce', 2), undefined);
  });

  it('see the first GPU, all GPUs, or in a dry run none', () => {
    const visible = (name: string, all = gpus) =>
      Reflect.get(taskOf(named(name), { ...host, gpus: all }), 'env').CUDA_VISIBLE_DEVICES;
    assert.deepEqual(
      [visible('attention'), visible('all-reduce'), visible('attention', [])],
      ['GPU-a', 'GPU-a,GPU-b', ''],
    );
  });
});

describe('the docs of gpu-report', () => {
  const page = `| feature | one GPU | several GPUs |\n| - | - | - |\n${Object.keys(features)
    .map((name) => `| ${name} | x | x |\n`)
    .join('')}`;
  const row = (...reports: Report[]) => /^\| all-reduce .*/m.exec(withStatus(page, reports))![0];
  const passed = { collectives: { status: 'passed' }, 'all-reduce': { status: 'passed' } } as const;
  const later = { version: '1.2.3', startedAt: '2027-02-01T00:00:00Z' };

  it('give the newest version at which a feature ran, and whether it failed', () => {
    const old = reportOf({ items: passed });
    assert.equal(row(old), '| all-reduce | 1.1 | never |');
    assert.equal(row(reportOf({ ...later, items: { collectives: { status: 'skipped' } } }), old), row(old));
    assert.equal(
      row(old, reportOf({ ...later, items: { collectives: { status: 'timed out' } } })),
      '| all-reduce | **failed** with 1.2 | never |',
    );
    assert.equal(row(old, reportOf({ ...later, gpus: [h200, h200], items: passed })), '| all-reduce | 1.2 | 1.2 |');
  });

  it('say that a feature has run once on one GPU, if it ran outside the reports', () => {
    const [dpo] = /^\| DPO .*/m.exec(withStatus(page, []))!;
    assert.equal(dpo, '| DPO | [once](../test/gpu/results/published-weights.txt) | never |');
  });

  const figures = [
    { side: 'hayate', seconds: 0.25, peakBytes: 2 ** 31 },
    { side: 'pytorch', seconds: null, peakBytes: null },
  ];
  const measured = { ...passed, 'fsdp-1b': { status: 'passed' as const, figures } };
  const table = (...reports: Report[]) => withTables('<!-- gpu-report: fsdp -->old<!-- end -->', reports);

  it('have the newest figures of each kind of hardware', () => {
    const text = table(
      reportOf({ items: measured }),
      reportOf({ ...later, commit: 'b'.repeat(40), items: measured }),
      reportOf({ gpus: [h200, h200], items: measured }),
    );
    assert.deepEqual(text.match(/.*H200.*/g), ['H200, at commit bbbbbbbb:', '2 × H200, at commit aaaaaaaa:']);
    assert.match(text, /\| Hayate \| 250 \| 2.00 GiB \|\n\| FSDP2 \| out of memory \|/);
  });

  it('mark a ratio at which FSDP2 wins', () => {
    const both = [figures[0], { side: 'pytorch', seconds: 0.5, peakBytes: 2 ** 30 }];
    const text = table(reportOf({ items: { 'fsdp-1b': { status: 'passed', figures: both } } }));
    assert.match(text, /\| ratio \| 0.50 \| \*\*2.00\*\* \|/);
  });

  it('compare Int4 with the fastest run of each peer, including the lossy PowerSGD', () => {
    const pytorch = [
      { strategy: 'alone', seconds: 0.1 },
      { strategy: 'DDP', seconds: 2 },
      { strategy: 'DDP', seconds: 1 },
      { strategy: 'PowerSGD', seconds: 0.25 },
    ];
    const run = { bitsPerSecond: 1e10, hayate: [{ seconds: 0.5 }], pytorch };
    const report = reportOf({ items: { 'ddp-qwen3-int4': { status: 'passed', figures: [run] } } });
    assert.deepEqual(withTables('<!-- gpu-report: int4 --><!-- end -->', [report]).match(/.* 10\.0 .*/g), [
      '| DDP | 10.0 | 500 | 1000 | 0.50 |',
      '| PowerSGD | 10.0 | 500 | 250 | **2.00** |',
    ]);
  });

  const side = { tokensPerStep: 100, windowSeconds: 0.5, allocatorPeakBytes: 2 ** 30 };
  const fineTuned = { status: 'passed' as const, figures: [{ ...side, attention: 'sdpa', windowSeconds: 0.4 }, side] };

  it('merge the figures of reports that have the same hardware and PyTorch, and name their commits', () => {
    const text = withTables('<!-- gpu-report: full-fine-tuning --><!-- end -->', [
      reportOf({ items: { 'llama-1b': fineTuned }, python: { torch: '2.1' } }),
      reportOf({ items: { 'qwen3-0.6b': fineTuned }, python: { torch: '2.2' } }),
      reportOf({ items: { bert: fineTuned }, python: { torch: '2.1' }, commit: 'b'.repeat(40) }),
    ]);
    assert.deepEqual(text.match(/^H200.*|(?<=^\| )(llama|qwen|bert)\S*/gm), [
      'H200 with PyTorch 2.1, at commits aaaaaaaa, bbbbbbbb:',
      'llama-1b',
      'bert',
      'H200 with PyTorch 2.2, at commit aaaaaaaa:',
      'qwen3-0.6b',
    ]);
  });

  it('mark a comparison that the peer wins', () => {
    const text = withTables('<!-- gpu-report: full-fine-tuning --><!-- end -->', [
      reportOf({ items: { bert: fineTuned } }),
    ]);
    assert.deepEqual(text.match(/.*bert.*/g), ['| bert | 200 | 250 | **0.80** |']);
  });

  it('give the allocated memory, the reserved memory and the time within a budget in one table', () => {
    const runOf = (allocatedMiB: number, reservedMiB: number, windowSeconds: number) => ({
      model: 'gpt2',
      batch: 8,
      allocatorPeakBytes: allocatedMiB * 2 ** 20,
      allocatorReservedBytes: reservedMiB * 2 ** 20,
      windowSeconds,
    });
    const runs = [
      runOf(100, 600, 0.2),
      { ...runOf(200, 300, 0.25), mode: 'compile' },
      { ...runOf(150, 160, 0.3), mode: 'compile', checkpointing: true },
    ];
    const report = reportOf({ items: { 'memory-budget': { status: 'passed', figures: runs } } });
    assert.deepEqual(withTables('<!-- gpu-report: budget --><!-- end -->', [report]).match(/.*GPT-2.*/g), [
      '| allocated, MiB | GPT-2 124M, 8 | 100 | 200 | 150 | 0.50 |',
      '| reserved, MiB | GPT-2 124M, 8 | 600 | 300 | 160 | **2.00** |',
      '| step, ms | GPT-2 124M, 8 | 200 | 250 | 300 | 0.80 |',
    ]);
  });

  for (const mark of [{ isDryRun: true }, { hasUncommittedChanges: true }])
    it(`ignore a report with ${JSON.stringify(mark)}, which is kept out of git`, () => {
      const report = reportOf({ ...mark, items: measured });
      assert.equal(row(report), '| all-reduce | never | never |');
      assert.doesNotMatch(table(report), /\|/);
      assert.match(fileOf(report), /^\.hayate\/.*-(dry-run|uncommitted)\.json$/);
    });
});
