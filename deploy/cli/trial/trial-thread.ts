import { parentPort, workerData } from 'node:worker_threads';
import type { Manifest } from '../manifest.ts';
import { CommandProblem } from '../problem.ts';
import { type Predicted, type PredictOptions, predict } from './predict.ts';

/** What try-program.ts passes to this thread. */
export interface TrialRequest {
  job: Manifest;
  options: PredictOptions;
  cwd: string;
}

/** Which part of the program is running, or undefined: none; then the answer. */
export type TrialMessage = { running: string | undefined } | { answer: TrialAnswer };

/** The memory that a worker of the job would hold, or a sentence that names the manifest and what is wrong. */
export type TrialAnswer = ({ ok: true } & Predicted) | { ok: false; problem: string };

const { job, options, cwd } = workerData as TrialRequest;
const post = (message: TrialMessage) => parentPort?.postMessage(message);
/** The thread is ended after its answer. What the program has printed must be on its way before. */
const answer = async (given: TrialAnswer) => {
  for (const stream of [process.stdout, process.stderr]) await new Promise((done) => stream.write('', done));
  post({ answer: given });
};
try {
  const predicted = await predict(job, options, { cwd, env: process.env }, (running) => post({ running }));
  await answer({ ok: true, ...predicted });
} catch (error) {
  if (!(error instanceof CommandProblem)) throw error;
  await answer({ ok: false, problem: error.message });
}
