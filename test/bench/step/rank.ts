/** Process entry point for one rank of an emulated run. */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { runRank } from '../rank-main.ts';
import type { FromRank } from '../rank-messages.ts';
import type { ToThread } from './emulate.ts';

const thread = new Worker(new URL('./emulate.ts', import.meta.url));
process.once('disconnect', () => void thread.terminate());

await runRank(async (order, channels) => {
  if (order.kind !== 'emulate') throw new Error(`the step benchmark does not support the ${order.kind} command`);
  const { step, steps } = order;
  thread.postMessage({ step, steps, shared: await channels.open(order.plan) } satisfies ToThread);
  const [answer] = (await once(thread, 'message')) as [FromRank];
  return answer;
});
