/** Process entry point for one rank of an emulated run. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import type { ToThread } from './emulate.ts';

const thread = new Worker(new URL('./emulate.ts', import.meta.url));
process.once('disconnect', () => void thread.terminate());

await runRank(async (command, channels) => {
  if (command.kind !== 'emulate') throw new Error(`the step benchmark does not support the ${command.kind} command`);
  const { step, steps } = command;
  thread.postMessage({ step, steps, shared: await channels.open(command.plan) } satisfies ToThread);
  const [response] = (await once(thread, 'message')) as [FromRank];
  return response;
});
