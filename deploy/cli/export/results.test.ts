import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import {
  existsSync,
  lutimesSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '@hayate/operator/kube/core.ts';
import { copyResults } from '@hayate/worker/inspect/results.ts';
import type { Terminal } from '../output.ts';
import { filesOnVolume, jobDirectoryOf, openVolume } from './from-cluster.ts';
import type { PodAccess } from './reader-pod.ts';
import { fetchResults } from './results.ts';

const { signal } = new AbortController();

describe('hayate results', () => {
  let root: string;
  beforeEach(() => (root = mkdtempSync(join(tmpdir(), 'hayate-results-'))));
  afterEach(() => rmSync(root, { recursive: true }));

  function put(name: string, content: string | Buffer): string {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), content);
    return join(root, name);
  }

  describe('of a local job', () => {
    beforeEach(() => {
      mkdirSync(join(root, '.hayate/work/.uid/u'), { recursive: true });
      mkdirSync(join(root, '.hayate/work/default'));
      symlinkSync('../.uid/u', join(root, '.hayate/work/default/job'));
    });
    let notices: string;
    beforeEach(() => (notices = ''));
    const terminal = () =>
      ({ cwd: root, write: () => {}, writeError: (text: string) => (notices += text) }) as unknown as Terminal;
    const fetch = () => fetchResults({ source: 'job', output: '.' }, terminal(), signal, { KUBECONFIG: root });

    it("leaves no earlier job's rows beside a report that has none", async () => {
      const privatePage = put('own/report.html', 'new');
      put('.hayate/work/.uid/u/reports/0.json', JSON.stringify({ steps: 0, privatePage }));
      const stale = put('job-results/rows.jsonl', 'old');
      assert.equal(await fetch(), 0);
      assert.equal(readFileSync(join(root, 'job-results/report.html'), 'utf8'), 'new');
      assert.ok(!existsSync(stale));
    });

    it('says why there are none, and keeps an earlier copy', async () => {
      const earlier = put('job-results/rows.jsonl', 'old');
      await assert.rejects(fetch(), /its latest run, \.hayate, has not succeeded/);
      put('.hayate/work/.uid/u/reports/0.json', JSON.stringify({ steps: 1, privatePage: join(root, 'gone/r.html') }));
      await assert.rejects(fetch(), /gone has no report/);
      assert.ok(existsSync(earlier));
    });

    it('reaches an earlier evaluation of the same name, with the command that it prints', async () => {
      for (const hours of [1, 2]) addRun(hours, { steps: 0, privatePage: put(`own-${hours}/report.html`, `${hours}`) });
      await fetch();
      const run = /results job --run (\S+)/.exec(notices)![1]!;
      await fetchResults({ source: 'job', output: '.', run }, terminal(), signal, { KUBECONFIG: root });
      const reportIn = (folder: string) => readFileSync(join(root, folder, 'report.html'), 'utf8');
      assert.deepEqual([reportIn('job-results'), reportIn('job-results-run-1')], ['2', '1']);
    });

    /** Adds a run that began `hours` after the first. Only a run that has succeeded has a final report. */
    function addRun(hours: number, report?: object): void {
      const work = `.hayate/runs/run-${hours}/work`;
      const link = join(root, work, 'default/job');
      mkdirSync(join(root, work, '.uid/u'), { recursive: true });
      mkdirSync(dirname(link));
      symlinkSync('../.uid/u', link);
      const began = new Date(Date.now() + hours * 3_600_000);
      lutimesSync(link, began, began);
      if (report !== undefined) put(`${work}/.uid/u/reports/0.json`, JSON.stringify(report));
    }
    const reportWith = (page: string) => ({ steps: 1, privatePage: put(`${page}/report.html`, page) });
    const copiedPage = () => readFileSync(join(root, 'job-results/report.html'), 'utf8');

    it('takes the latest run that has succeeded, and says so if that is not the latest run', async () => {
      addRun(1, reportWith('first'));
      addRun(2, reportWith('second'));
      assert.deepEqual([await fetch(), copiedPage(), notices], [0, 'second', '']);
      rmSync(join(root, 'job-results'), { recursive: true });
      addRun(3);
      addRun(4);
      assert.deepEqual([await fetch(), copiedPage()], [0, 'second']);
      assert.match(notices, /^job: .*latest run, \S+run-4, has not succeeded.* earlier run \S+run-2\n$/);
    });

    it('takes no earlier results in place of a run that has succeeded without any', async () => {
      addRun(1, reportWith('first'));
      addRun(2, { steps: 1 });
      await assert.rejects(fetch(), /its latest run, \S+run-2, has written none/);
      addRun(3);
      await assert.rejects(fetch(), /its latest successful run, \S+run-2, has written none/);
    });
  });

  it('reads a finished evaluation, which has no checkpoint, through a reader pod @linux', async () => {
    const rows = randomBytes(9 << 20);
    put('volume/u/rows.jsonl', rows);
    put('volume/u/report.html', 'page');
    const checked = validateTrainingJob({
      apiVersion: 'hayate.dev/v1alpha1',
      kind: 'TrainingJob',
      metadata: { name: 'job' },
      spec: {
        workers: { replicas: 1 },
        training: { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 0 },
        checkpoint: { volumeClaimName: 'data' },
      },
    });
    assert.ok(checked.ok);
    const metadata = { name: 'job', namespace: 'team', uid: 'u' };
    const job = {
      ...checked.job,
      metadata,
      status: { phase: 'Succeeded', workerImage: 'w:1', progress: { step: 0 } },
    } as TrainingJob;
    let reader: Pod | undefined;
    const client = {
      list: async () => ({ items: [] }),
      create: async (_: unknown, pod: Pod) => (reader = { ...pod, status: { phase: 'Running' } }),
      get: async () => reader,
      delete: async () => (reader = undefined),
    } as unknown as PodAccess['client'];
    const exec = async (_: unknown, [command, ...args]: readonly string[]) => {
      const local = args.map((each) => each.replace('/volume/checkpoints', join(root, 'volume')));
      return execFileSync(command!, local, { maxBuffer: Infinity, stdio: 'pipe' });
    };
    const { run, close } = await openVolume(job, { client, exec, signal, notice: () => {} });
    const copies = await copyResults(jobDirectoryOf(job), filesOnVolume(run), join(root, 'copy'));
    await close();
    assert.equal(readFileSync(copies[0]!, 'utf8'), 'page');
    assert.ok(readFileSync(copies[1]!).equals(rows));
    assert.equal(reader, undefined);
  });
});
