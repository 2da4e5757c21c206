/** One rank of an exchange in a process of its own. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import type { ToThread } from './allreduce-thread.ts';

const thread = new Worker(new URL('./allreduce-thread.ts', import.meta.url));
process.once('disconnect', () => void thread.terminate());

await runRank(async (order, channels) => {
  if (order.kind !== 'steps' && order.kind !== 'time') throw new Error(`a rank of an exchange does not ${order.kind}`);
  thread.postMessage({ order, shared: await channels.open(order.plan) } satisfies ToThread);
  const [answer] = (await once(thread, 'message')) as [FromRank];
  return answer;
});
