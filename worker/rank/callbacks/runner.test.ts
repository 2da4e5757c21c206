import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { CallbackRunner } from './runner.ts';

describe('CallbackRunner @integration', function () {
  this.timeout(120_000);
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-callbacks-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const logFile = () => path.join(directory, 'log');
  const logged = () => readFileSync(logFile(), 'utf8').trimEnd().split('\n');
  const untilLogged = async () => {
    while (!existsSync(logFile())) await sleep(20);
  };
  function start(callbacks: string) {
    const text = `import { appendFileSync } from 'node:fs';
const log = (line) => appendFileSync(new URL('log', import.meta.url), line + '\\n');
export default { model() {}, loss: 'mse', optimizer() {}, data() {}, callbacks: () => (${callbacks}) };`;
    writeFileSync(path.join(directory, 'program.mjs'), text);
    const problems: string[] = [];
    const context = { parameters: {}, job: { name: 'job', namespace: 'default', uid: '1' } };
    const request = { program: { module: 'program.mjs' }, directory, seed: 0, context };
    const runner = new CallbackRunner(request, (message) => problems.push(message));
    const report = (step: number, kind: 'step' | 'validation' = 'step') =>
      runner.report({ kind, step, timeMs: 0, metrics: {} });
    return { runner, problems, report };
  }

  it('continues after an error, which it reports once', async () => {
    const { runner, problems, report } = start(
      `{ onMetrics([{ step }]) { log(step); throw new Error('down'); }, onEnd: log }`,
    );
    report(1);
    await untilLogged();
    report(2);
    await runner.end('finished', 100_000);
    assert.deepEqual(logged(), ['1', '2', 'finished']);
    assert.match(
      problems.join('\n'),
      /^the callback onMetrics threw Error: down.*program\.mjs:3.*; training continues$/,
    );
  });

  it('drops the oldest steps of a backlog with a warning, and keeps validations', async () => {
    const { runner, problems, report } = start(`{ onMetrics: (all) => log([all.length, all[0].kind, all[1].step]) }`);
    report(0, 'validation');
    for (let step = 1; step <= 10_004; step++) report(step);
    await runner.end('finished', 100_000);
    assert.deepEqual(logged(), ['10000,validation,6']);
    assert.match(problems.join('\n'), /^.*10000 reports behind.*$/);
  });

  it('abandons a callback that never returns', async () => {
    const { runner, problems, report } = start(`{ onMetrics() { log('called'); for (;;); } }`);
    report(1);
    await untilLogged();
    await runner.end('interrupted', 10);
    assert.match(problems.join(), /did not return within 0\.01 s/);
  });

  for (const [what, callbacks, problem] of [
    ['an exit', '{ onEnd: () => process.exit(3) }', /exited their thread with code 3/],
    ['a misspelled name', '{ onMetric() {} }', /did you mean onMetrics/],
  ] as const) {
    it(`reports ${what}`, async () => {
      const { runner, problems } = start(callbacks);
      await runner.end('finished', 100_000);
      assert.match(problems.join(), problem);
    });
  }
});
