import { execFile } from 'node:child_process';
import { readdirSync } from 'node:fs';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { promisify } from 'node:util';
import type { loadModel } from 'hayate';

/*
 * fixtures/jobs has the programs, the data and the base model. A checkpoint stores their digests, so never edit them.
 * Each other folder of fixtures is named after a release, which wrote it through write.ts:
 *   checkpoints/<UID>/   each job's directory, as it was after half of the job's steps
 *   export/              the TensorFlow.js export of the job `masked`
 *   predictions.json     what that release predicted with each model
 *   running-job.json     a running TrainingJob, with its pods and other objects
 */
export const fixtures = path.join(import.meta.dirname, 'fixtures');
export const releases = readdirSync(fixtures).filter((name) => name !== 'jobs');
export const savedStep = 3;
export const finalStep = 6;

const waves = (size: number) =>
  [0, 1, 2].map((sample) => Array.from({ length: size }, (_, at) => Math.cos(7 * sample + at)));

/** The samples that each job's model predicts. */
export const samplesByJob = {
  plain: waves(4),
  sharded: waves(4),
  nested: waves(6),
  lora: [Array.from({ length: 32 }, (_, at) => 1 + ((5 * at) % 23))],
  masked: [
    [1, 2, 3, 4],
    [5, 1, 0, 0],
    [2, 0, 0, 0],
  ],
};
export type JobName = keyof typeof samplesByJob;
export const jobNames = Object.keys(samplesByJob) as JobName[];

export interface SavedPredictions {
  /** With the checkpoint of {@link savedStep}. */
  saved: number[][];
  /** With the model at the end of the uninterrupted job. */
  final: number[][];
}

/** Runs the CLI of the clone `root`, and returns its output. */
export async function hayate(root: string, cwd: string, ...args: string[]): Promise<string> {
  const command = [path.join(root, 'deploy/cli/hayate.js'), ...args];
  const { stdout, stderr } = await promisify(execFile)(process.execPath, command, { cwd }).catch(
    (cause: { stdout: string; stderr: string }) => {
      throw new Error(`hayate ${args.join(' ')} failed:\n${cause.stdout}${cause.stderr}`, { cause });
    },
  );
  return stdout + stderr;
}

/** Exports `source` for TensorFlow.js into the new directory `output`, from its parent. Returns the model's folder. */
export async function exportTo(root: string, output: string, source: string, ...args: string[]): Promise<string> {
  await hayate(root, path.dirname(output), 'export', source, '--format', 'tfjs', '--output', output, ...args);
  return path.join(output, readdirSync(output)[0]!);
}

/** Predicts the samples of a job with the export in `folder`, which the clone `root` loads. */
export async function predict(root: string, folder: string, name: JobName): Promise<number[][]> {
  const load = (file: string) => import(pathToFileURL(file).href);
  const { tf } = (await load(path.join(root, 'worker/engine/tf.ts'))) as { tf: unknown };
  const { defineGate } = (await load(path.join(fixtures, 'jobs/gate.js'))) as { defineGate: (tf: unknown) => void };
  if (name === 'nested') defineGate(tf);
  const api = (await load(path.join(root, 'worker/api.ts'))) as { loadModel: typeof loadModel };
  const outputs = (await api.loadModel(folder)).predict(samplesByJob[name]);
  // The last outputs of a language model depend on all its tokens, and keep the saved file small.
  return outputs.map((output) => output.slice(-32));
}
