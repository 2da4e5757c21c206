/** Process entry point for one rank of the host all-reduce benchmark. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import type { ToThread } from './allreduce-thread.ts';

const thread = new Worker(new URL('./allreduce-thread.ts', import.meta.url));
process.once('disconnect', () => void thread.terminate());

await runRank(async (order, channels) => {
  if (order.kind !== 'steps' && order.kind !== 'time')
    throw new Error(`the all-reduce benchmark does not support the ${order.kind} command`);
  thread.postMessage({ order, shared: await channels.open(order.plan) } satisfies ToThread);
  const [answer] = (await once(thread, 'message')) as [FromRank];
  return answer;
});
