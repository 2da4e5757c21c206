/** Process entry point for one rank of the host all-reduce benchmark. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import type { ToThread } from './allreduce-thread.ts';

const thread = new Worker(new URL('./allreduce-thread.ts', import.meta.url));
process.once('disconnect', () => void thread.terminate());

await runRank(async (command, channels) => {
  if (command.kind !== 'steps' && command.kind !== 'time')
    throw new Error(`the all-reduce benchmark does not support the ${command.kind} command`);
  thread.postMessage({ command, shared: await channels.open(command.plan) } satisfies ToThread);
  const [response] = (await once(thread, 'message')) as [FromRank];
  return response;
});
