/**
 * Saves the files of a release, which saved-files.test.ts then opens. The clone needs `npm ci` and XLA.
 * usage: npm exec -- node test/saved-files/write.ts CLONE FOLDER_NAME
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, globSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { apiVersion, resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { parse } from 'yaml';
import { decodeLayout } from '../../worker/checkpoint/format.ts';
import {
  exportTo,
  finalStep,
  fixtures,
  hayate,
  type JobName,
  jobNames,
  predict,
  type SavedPredictions,
  savedStep,
} from './saved-jobs.ts';

const [clone, release] = process.argv.slice(2);
assert.ok(clone && release, 'name a clone of the release, and a new folder of fixtures');
const root = path.resolve(clone);
const saved = path.join(fixtures, release);
/** Checkpoints record the path of the base model, so the jobs run in a folder that says nothing about the machine. */
const work = '/tmp/hayate-saved-files';

/** Runs a job, and returns its directory. A job skips a checkpoint while it writes another file, so this may repeat. */
async function train(name: JobName): Promise<string> {
  for (let tries = 0; tries < 10; tries++) {
    rmSync(path.join(work, '.hayate'), { recursive: true, force: true });
    console.log(await hayate(root, work, 'run', `${name}.yaml`));
    const [checkpoint] = globSync(path.join(work, `.hayate/volume/checkpoints/*/1/step-${savedStep}.safetensors`));
    if (checkpoint !== undefined) return path.resolve(checkpoint, '../..');
  }
  throw new Error(`${name} never saved step ${savedStep}`);
}

/** Copies the files of a job that existed after {@link savedStep}, and predicts with its checkpoints. */
async function saveJob(jobDirectory: string, name: JobName): Promise<SavedPredictions> {
  for (const file of globSync(path.join(jobDirectory, '1/best.safetensors'))) {
    const best = decodeLayout(readFileSync(file));
    assert.ok(best.ok && best.value.step <= savedStep, `${name} has replaced the best model that it had at that step`);
  }
  const isSaved = (file: string) =>
    !path.basename(file).startsWith(`step-${finalStep}.`) && !file.endsWith('result.json');
  const copy = path.join(saved, 'checkpoints', path.basename(jobDirectory));
  cpSync(jobDirectory, copy, { recursive: true, filter: isSaved });
  const predictAt = async (step: number) => {
    const checkpoint = path.join(jobDirectory, `1/step-${step}.safetensors`);
    return await predict(root, await exportTo(root, path.join(work, `${name}-${step}`), checkpoint), name);
  };
  return { saved: await predictAt(savedStep), final: await predictAt(finalStep) };
}

/** Returns a job that has trained for some steps on the release's local cluster, and the objects that it owns. */
async function runningJob(): Promise<object> {
  const command = [path.join(root, 'deploy/cli/hayate.js'), 'up', '--directory', 'up'];
  const cluster = spawn(process.execPath, command, { cwd: work, stdio: ['pipe', 'pipe', 'inherit'] });
  try {
    await once(cluster.stdout, 'data');
    const kubeconfig = parse(readFileSync(path.join(work, 'up/kubeconfig'), 'utf8'));
    const headers = { 'content-type': 'application/json' };
    const urlOf = (api: string, plural: string) =>
      `${kubeconfig.clusters[0].cluster.server}/${api}/namespaces/default/${plural}`;
    const list = async (url: string) => ((await (await fetch(url)).json()) as { items: unknown[] }).items;
    const jobsUrl = urlOf(`apis/${apiVersion}`, resource.plural);
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 8, steps: 1_000_000 };
    const spec = { workers: { replicas: 2 }, training };
    const manifest = { apiVersion, kind: resource.kind, metadata: { name: 'mnist' }, spec };
    const created = await fetch(jobsUrl, { method: 'POST', headers, body: JSON.stringify(manifest) });
    assert.ok(created.ok, await created.text());
    for (;;) {
      const [job] = (await list(jobsUrl)) as TrainingJob[];
      if (job?.status?.phase === 'Running' && job.status.progress?.step) {
        return {
          job,
          pods: await list(urlOf('api/v1', 'pods')),
          services: await list(urlOf('api/v1', 'services')),
          networkPolicies: await list(urlOf('apis/networking.k8s.io/v1', 'networkpolicies')),
        };
      }
      await sleep(500);
    }
  } finally {
    cluster.kill('SIGINT');
    await once(cluster, 'exit');
  }
}

// Both calls fail if the folder exists, so the files of an earlier release cannot be replaced.
mkdirSync(saved);
mkdirSync(work);
try {
  cpSync(path.join(fixtures, 'jobs'), work, { recursive: true });
  const predictions: Record<string, SavedPredictions> = {};
  for (const name of jobNames) predictions[name] = await saveJob(await train(name), name);
  cpSync(globSync(path.join(work, `masked-${finalStep}/*`))[0]!, path.join(saved, 'export'), { recursive: true });
  writeFileSync(path.join(saved, 'predictions.json'), `${JSON.stringify(predictions)}\n`);
  writeFileSync(path.join(saved, 'running-job.json'), `${JSON.stringify(await runningJob(), null, 2)}\n`);
} finally {
  rmSync(work, { recursive: true });
}
