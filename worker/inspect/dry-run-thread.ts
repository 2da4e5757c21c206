import { parentPort, workerData } from 'node:worker_threads';
import { allowMissingWeights } from '../hugging-face/from-pretrained.ts';
import { type DryRunReport, type DryRunRequest, predict } from './predict.ts';
import { DryRunError } from './prediction.ts';

export type DryRunResult = ({ ok: true } & DryRunReport) | { ok: false; problem: string };

/**
 * The program function that is running (undefined if none), what takes time, and finally the result. Unlike the
 * console, messages arrive while this thread is busy.
 */
export type DryRunMessage = { running: string | undefined } | { activity: string } | { result: DryRunResult };

const post = (message: DryRunMessage) => parentPort?.postMessage(message);

async function finish(result: DryRunResult): Promise<void> {
  // The parent terminates this thread once it receives the result, so flush the program's output first.
  for (const stream of [process.stdout, process.stderr]) await new Promise((done) => stream.write('', done));
  post({ result });
}

const request = workerData as DryRunRequest;
if (!request.options.checksInputs) allowMissingWeights();

try {
  const report = await predict(
    request,
    process.env,
    (running) => post({ running }),
    (activity) => post({ activity }),
  );
  await finish({ ok: true, ...report });
} catch (error) {
  if (!(error instanceof DryRunError)) throw error;
  await finish({ ok: false, problem: error.message });
}
