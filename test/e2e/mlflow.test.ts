import assert from 'node:assert/strict';
import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { PortAllocator } from '@hayate/local/kubelet/port-allocator.ts';
import { cacheRoot } from '../../worker/install/cache.ts';
import { fixture } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { MlflowRun } from '../../worker/rank/telemetry/mlflow.ts';
import { complete, exitsOf } from './outcomes.ts';
import { patience, range, WorkerRig } from './worker-group.ts';

const root = path.resolve(import.meta.dirname, '../..');

interface Point {
  key: string;
  value: number | string;
  step: number;
}

interface Run {
  info: { run_id: string; experiment_id: string; status: string };
  data: Record<'params' | 'tags', { key: string; value: string }[]>;
}

/** An interpreter that has `mlflow[auth]`. */
function mlflowPython(): string {
  const given = process.env['HAYATE_TEST_MLFLOW_PYTHON'];
  if (given) return given;
  const venv = path.join(cacheRoot(process.env), '../mlflow');
  execFileSync('python3', ['-m', 'venv', venv]);
  execFileSync(path.join(venv, 'bin/pip'), ['install', '--quiet', 'mlflow[auth]==3.19.0']);
  return path.join(venv, 'bin/python');
}

describe('A job that logs to MLflow @e2e', () => {
  it('warns only while the server is down, and is FAILED once it has lost a rank', async () => {
    let isDown = true;
    let runStatus: string | undefined;
    await using server = createServer((request, response) => {
      void json(request).then((body) => {
        if (!isDown) runStatus = (body as { status?: string }).status ?? runStatus;
        response.statusCode = isDown ? 503 : 200;
        response.end(JSON.stringify({ run: { info: { run_id: 'r1', experiment_id: '0' } } }));
      });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const env = { MLFLOW_TRACKING_URI: `http://127.0.0.1:${(server.address() as AddressInfo).port}` };
    const rig = new WorkerRig();
    await using _ = { [Symbol.asyncDispose]: () => rig.close() };
    const [rank0, rank1] = rig.start({ ...patience, worldSize: 2, steps: 1e6, parameters: { batchMs: 200 }, env });
    const status = async () => JSON.parse((await rank0!.get('/status')).text);

    await rank0!.waitForOutput(/cannot log to MLflow/);
    assert.partialDeepStrictEqual(await status(), { warnings: [{ reason: 'MlflowFailed' }] });
    isDown = false;
    await rank0!.waitForOutput(/MLflow works again/);
    assert.deepEqual([(await status()).warnings, runStatus], [[], 'RUNNING']);
    rank1!.signal('SIGKILL');
    await rank0!.ended;
    assert.equal(runStatus, 'FAILED');
  });
});

describe('A real MLflow server with authentication @long', function () {
  this.timeout(1_200_000);
  const password = 'PLANTED-password';
  const headers = { 'content-type': 'application/json', authorization: `Basic ${btoa(`admin:${password}`)}` };
  let directory: string;
  let server: ChildProcess;
  let uri: string;
  let env: Record<string, string>;

  before(async () => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-mlflow-'));
    const port = await new PortAllocator(process.pid).allocate();
    uri = `http://127.0.0.1:${port}`;
    env = { MLFLOW_TRACKING_URI: uri, MLFLOW_TRACKING_USERNAME: 'admin', MLFLOW_TRACKING_PASSWORD: password };
    const auth = path.join(directory, 'auth.ini');
    const settings = ['default_permission = READ', 'database_uri = sqlite:///auth.db', 'admin_username = admin'];
    // Without this cache, the server hashes the password for each request, and an interrupted worker waits only 3 s.
    const cache = 'auth_cache_ttl_seconds = 3600';
    writeFileSync(auth, ['[mlflow]', ...settings, cache, `admin_password = ${password}`].join('\n'));
    const serverEnv = {
      ...process.env,
      MLFLOW_AUTH_CONFIG_PATH: auth,
      MLFLOW_FLASK_SERVER_SECRET_KEY: 'test',
      MLFLOW_DISABLE_TELEMETRY: 'true',
      MLFLOW_SERVER_ENABLE_JOB_EXECUTION: 'false',
    };
    const args = ['-m', 'mlflow', 'server', '--port', String(port), '--workers', '1', '--app-name', 'basic-auth'];
    server = spawn(mlflowPython(), args, { cwd: directory, env: serverEnv, stdio: 'ignore', detached: true });
    while (!(await fetch(`${uri}/health`).catch(() => undefined))?.ok) {
      assert.equal(server.exitCode, null, 'the server has exited');
      await sleep(500);
    }
  });
  after(() => {
    process.kill(-server.pid!, 'SIGKILL');
    rmSync(directory, { recursive: true });
  });

  async function call<T>(method: string, body?: object): Promise<T> {
    const post = body && { method: 'POST', body: JSON.stringify(body) };
    return (await (await fetch(`${uri}/api/2.0/mlflow/${method}`, { headers, ...post })).json()) as T;
  }

  async function onlyRunOf(name: string): Promise<Run> {
    const { experiment } = await call<{ experiment: Run['info'] }>(`experiments/get-by-name?experiment_name=${name}`);
    const { runs } = await call<{ runs: Run[] }>('runs/search', { experiment_ids: [experiment.experiment_id] });
    assert.equal(runs.length, 1);
    return runs[0]!;
  }

  async function history({ info }: Run, key: string): Promise<Point[]> {
    const query = `run_id=${info.run_id}&metric_key=${key}&max_results=25000`;
    const { metrics } = await call<{ metrics: Point[] }>(`metrics/get-history?${query}`);
    return metrics.toSorted((a, b) => a.step - b.step);
  }

  /** Runs the CLI with `--json`, and presses Ctrl-C once its output matches `stopAt`. */
  async function hayate(args: string[], stopAt?: RegExp) {
    const options = { cwd: directory, env: { ...process.env, ...env, MLFLOW_EXPERIMENT_NAME: 'fine tuning' } };
    const child = spawn(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args, '--json'], options);
    const output = { stdout: '', stderr: '' };
    child.stderr.on('data', (text) => (output.stderr += text));
    child.stdout.on('data', (text) => {
      output.stdout += text;
      if (!child.killed && stopAt?.test(output.stdout)) child.kill('SIGINT');
    });
    await once(child, 'close');
    return output;
  }

  it('gets one run with every step of a job that is interrupted, resumed and stopped early', async () => {
    const data = path.join(root, 'deploy/examples/hugging-face/commands.jsonl');
    const parameters = { model: fixture('llama3'), data, sequenceLength: 32, prompts: [], validationEverySteps: 20 };
    const training = { program: { builtin: 'causal-lm' }, parameters, globalBatchSize: 2, steps: 100_000 };
    const job = { metadata: { name: 'job' }, spec: { workers: { replicas: 2 }, training } };
    const manifest = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', ...job };
    writeFileSync(path.join(directory, 'job.yaml'), JSON.stringify(manifest));
    const first = await hayate(['run', 'job.yaml'], /"event":"mlflow"[^]*"event":"progress"/);
    assert.equal((await onlyRunOf('fine tuning')).info.status, 'KILLED');

    const stopping = ['earlyStoppingPatience=2', 'earlyStoppingThreshold=100', 'validationEverySteps=10'];
    const settings = stopping.map((setting) => `--set=training.parameters.${setting}`);
    const resume = /checkpoint.resumeFrom=\S+/.exec(first.stderr)![0];
    const { stdout } = await hayate(['run', 'job.yaml', '--set', resume, ...settings]);
    const { steps, validation, stoppedEarly } = JSON.parse(stdout.trimEnd().split('\n').at(-1)!);
    assert.match(stoppedEarly, /has not improved/);
    const run = await onlyRunOf('fine tuning');
    assert.equal(run.info.status, 'FINISHED');
    assert.ok(stdout.includes(`${uri}/#/experiments/${run.info.experiment_id}/runs/${run.info.run_id}`));
    const valueOf = (entries: Run['data']['tags'], key: string) => entries.find((each) => each.key === key)?.value;
    assert.equal(valueOf(run.data.params, 'parameters.validationEverySteps'), '20');
    assert.equal(valueOf(run.data.tags, 'resumed.parameters.validationEverySteps'), '10');
    for (const key of ['loss', 'learning_rate'])
      assert.deepEqual(
        (await history(run, key)).map(({ step }) => step - 1),
        range(steps),
      );
    assert.partialDeepStrictEqual((await history(run, 'eval_loss')).at(-1), {
      step: steps,
      value: validation.metrics.loss,
    });
  });

  it('takes a backlog, NaN, odd names and many parameters, and continues a run after a restart', async () => {
    const parameters = Object.fromEntries(range(150).map((at) => [`a (${at})/..`, 'é'.repeat(at ? 1 : 9000)]));
    for (const steps of [[0], range(1200).slice(1)]) {
      const problems: unknown[] = [];
      const run = new MlflowRun({
        config: { job: { name: 'job', namespace: 'default' }, training: { parameters } } as never,
        firstJobUid: 'uid',
        env: { ...env, MLFLOW_EXPERIMENT_NAME: 'restarts' },
        now: () => new Date(),
        onOpened() {},
        onProblem: (message) => problems.push(message),
      });
      for (const step of steps)
        run.report({ kind: 'validation', step, timeMs: step, metrics: { 'f(x)': step || Number.NaN } });
      await run.end('FINISHED', 600_000);
      assert.deepEqual(problems, []);
    }
    const run = await onlyRunOf('restarts');
    assert.equal(run.data.params.length, 150);
    assert.deepEqual(
      (await history(run, 'eval_f_x_')).map(({ value }) => value),
      ['NaN', ...range(1200).slice(1)],
    );
  });

  it('has one run that is FAILED after a rank has died, KILLED after a drain, and then FINISHED', async () => {
    const rig = new WorkerRig();
    await using _ = { [Symbol.asyncDispose]: () => rig.close() };
    const job = { ...patience, worldSize: 2, env: { ...env, MLFLOW_EXPERIMENT_NAME: 'failures' } };
    const status = async () => (await onlyRunOf('failures')).info.status;
    const ends = [
      ['SIGKILL', 'FAILED'],
      ['SIGTERM', 'KILLED'],
    ] as const;
    for (const [at, [signal, expected]] of ends.entries()) {
      const [rank0, rank1] = rig.start({ ...job, attempt: at + 1, parameters: { batchMs: 3000 } });
      // Rank 0 waits only briefly for the server when it fails, so let it open the run first.
      await rank0!.waitForOutput(/from step \d+ to/);
      while (!/mlflowRun/.test((await rank0!.get('/status')).text)) await sleep(200);
      await sleep(5000);
      assert.equal(await status(), 'RUNNING');
      rank1!.signal(signal);
      await exitsOf([rank0!, rank1!]);
      assert.equal(await status(), expected);
    }
    await complete(rig, { ...job, attempt: 3 });
    assert.equal(await status(), 'FINISHED');
  });

  it('refuses a wrong password, which the job survives with a warning that does not show it', async () => {
    const rig = new WorkerRig();
    await using _ = { [Symbol.asyncDispose]: () => rig.close() };
    const wrong = { ...env, MLFLOW_TRACKING_PASSWORD: 'PLANTED-wrong' };
    const { reports, workers } = await complete(rig, { ...patience, worldSize: 1, env: wrong });
    assert.partialDeepStrictEqual(reports[0], { steps: 20, warnings: [{ reason: 'MlflowFailed' }] });
    assert.match(workers[0]!.output, /status 401/);
    assert.doesNotMatch(workers[0]!.output, /PLANTED/);
  });
});
