import { isAbsolute } from 'node:path';
import { parentPort, workerData } from 'node:worker_threads';
import { answerOwnQuestions } from '../io/hub/rank0.ts';
import { describeFolder } from '../models/hugging-face/folder-description.ts';
import { allowMissingWeights } from '../models/hugging-face/from-pretrained.ts';
import type { DryRun } from './local-job.ts';
import { predict } from './predict.ts';
import {
  DryRunError,
  type DryRunRequest,
  earlierModelRequestOf,
  type PlanOptions,
  type Prediction,
} from './prediction.ts';
import { type Validation, validateJob } from './validate.ts';

export type DryRunTask = { kind: 'validate' } | ({ kind: 'plan' } & PlanOptions);

/** The report of each kind of task. */
export interface DryRunReports {
  validate: Validation;
  plan: Prediction;
}

export type DryRunResult<Report> = ({ ok: true; report: Report } | { ok: false; problem: string }) & {
  /** Why an earlier job's model, or a model in S3, cannot be read here. The workers may still be able to read it. */
  absentModel?: string | undefined;
};

/**
 * A message to the parent: the running program function (undefined if none), the current slow activity, or the result.
 * Unlike console output, messages arrive while this thread is busy.
 */
export type DryRunMessage<Report = unknown> =
  | { running: string | undefined }
  | { activity: string }
  | { result: DryRunResult<Report> };

const post = (message: DryRunMessage) => parentPort?.postMessage(message);

let absentModel: string | undefined;

async function finish(result: DryRunResult<unknown>): Promise<void> {
  // The parent terminates this thread once it receives the result, so flush the program's output first.
  for (const stream of [process.stdout, process.stderr]) await new Promise((done) => stream.write('', done));
  post({ result: { ...result, absentModel } });
}

const { request, task } = workerData as { request: DryRunRequest; task: DryRunTask };
const run: DryRun = {
  ...request,
  env: process.env,
  onRunning: (running) => post({ running }),
  onActivity: (activity) => post({ activity }),
};
if (task.kind === 'plan') allowMissingWeights();
// Look up model folders on this thread, as rank 0 would. Only this thread's environment has the pod's S3 settings.
answerOwnQuestions({
  async describeFolder(name) {
    const folder = await describeFolder(name, earlierModelRequestOf(request));
    if ('problem' in folder && folder.kind !== 'invalid' && !isAbsolute(name))
      absentModel = `${name}: ${folder.problem}`;
    return JSON.stringify(folder);
  },
});

try {
  await finish({ ok: true, report: task.kind === 'plan' ? await predict(run, task) : await validateJob(run) });
} catch (error) {
  if (!(error instanceof DryRunError)) throw error;
  await finish({ ok: false, problem: error.message });
}
