import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const hayate = join(import.meta.dirname, '../../deploy/cli/hayate.js');

describe('what a run tells its user @e2e', function () {
  this.timeout(240_000);
  let cwd: string;

  /** Sends SIGINT once the output matches `interruptAt`. */
  async function run(args: readonly string[], interruptAt?: RegExp) {
    const env = { ...process.env, HAYATE_ENGINE: 'wasm' };
    const child = spawn(process.execPath, [hayate, ...args], { cwd, env, stdio: ['ignore', 'pipe', 'inherit'] });
    let out = '';
    child.stdout.on('data', (chunk: Buffer) => {
      out += String(chunk);
      if (!child.killed && interruptAt?.test(out)) child.kill('SIGINT');
    });
    const [status] = (await once(child, 'close')) as [number];
    return { status, out };
  }

  function edit(from: string, to: string): void {
    const text = readFileSync(join(cwd, 'program.ts'), 'utf8');
    assert.ok(text.includes(from));
    writeFileSync(join(cwd, 'program.ts'), text.replace(from, to));
  }

  beforeEach(async () => {
    cwd = mkdtempSync(join(tmpdir(), 'hayate-terminal-'));
    await run(['init']);
  });
  afterEach(() => rmSync(cwd, { recursive: true }));

  it("is the program's output and every validation, however fast the job is", async () => {
    edit("metrics: ['accuracy']", "metrics: ['accuracy'], everySteps: 1");
    edit('startSample }) {', "startSample }) { console.log('loading for rank', rank);");
    const settings = ['--set', 'training.steps=40', '--set', 'training.parameters.learningRate=0.02'];
    const { status, out } = await run(['run', 'job.yaml', '--json', ...settings]);
    assert.equal(status, 0, out);
    const events = out
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line));
    const of = (kind: string) => events.filter(({ event }) => event === kind);
    assert.deepEqual(
      of('validation').map(({ step }) => step),
      Array.from({ length: 40 }, (_, at) => at + 1),
    );
    assert.deepEqual(new Set(of('output').map(({ text }) => text)), new Set(['loading for rank 0']));
  });

  it('is a failure of the program, once, after all that it has printed', async () => {
    // The first failure ends the other rank, perhaps before it has printed anything. So both print before either fails.
    const printAndWait = `(() => {
      for (let at = 0; at < 50; at++) console.log('line', at);
      const [fs, file] = [process.getBuiltinModule('fs'), ${JSON.stringify(join(cwd, 'printed'))}];
      fs.appendFileSync(file, '.');
      while (fs.statSync(file).size < 2);
    })()`;
    edit('model: (tf) =>', `model: (typo) => ${printAndWait} ||`);
    const { status, out } = await run(['run', 'job.yaml']);
    assert.equal(status, 1);
    assert.equal(out.split('tf is not defined').length, 2, out);
    assert.match(out, /^line 49$/m);
  });

  it('is the last output of the worker that failed, although only that of rank 0 is followed @slow', async () => {
    const printLines = "Array.from({ length: 50 }, (_, at) => console.log('line', at))";
    edit('startSample }) {', `startSample }) { if (rank === 1) throw new Error(String(${printLines}.length));`);
    const { status, out } = await run(['run', 'job.yaml', '--set', 'failurePolicy.maxRestarts=0']);
    assert.equal(status, 1);
    assert.match(out, /^The last output of \S+-w1-a\d+ .*:\n( {2}line \d+\n)+ {2}line 49$/m);
  });

  it('comes from workers that have an hour to save a checkpoint, unless the template says otherwise', async () => {
    const pod = 'workers.template.spec';
    const args = ['run', 'job.yaml', '--set', `${pod}.containers[0].command=[printenv, HAYATE_CONFIG]`];
    assert.match((await run(args)).out, /"gracePeriodSeconds":3600,/);
    const { out } = await run([...args, '--set', `${pod}.terminationGracePeriodSeconds=7`]);
    assert.match(out, /"gracePeriodSeconds":7,/);
  });

  it('is the command that resumes after Ctrl-C @slow', async () => {
    const interrupted = await run(['run', 'job.yaml', '--set', 'training.steps=10000000'], /step [1-9]\d*\//);
    assert.equal(interrupted.status, 130);
    const [, step, command] = /saved a checkpoint at step (\d+).*\n {2}npx hayate (.*)/.exec(interrupted.out) ?? [];
    assert.ok(command, interrupted.out);
    const resumed = await run([...command.split(' '), '--set', `training.steps=${Number(step) + 3}`, '--json']);
    assert.equal(resumed.status, 0, resumed.out);
    const [, directory] = /"directory":"(.*?)"/.exec(resumed.out)!;
    const [job] = readdirSync(join(directory!, 'work/default'));
    const report = JSON.parse(readFileSync(join(directory!, 'work/default', job!, 'reports/0.json'), 'utf8'));
    assert.equal(report.trained.steps, 3);
  });
});
