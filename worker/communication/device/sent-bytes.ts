import { type AllReducePlan, type Collective, collectives } from '../types.ts';
import { planDeviceAllReduce } from './plan.ts';

export type SentBytes = Readonly<Record<Collective, number>>;

/** Bytes that one rank sends in `steps` steps, by collective; 0 before there is a plan. */
export function sentBytes(plan: AllReducePlan | undefined, rank: number, steps: number): SentBytes {
  const bytes = Object.fromEntries(collectives.map((collective) => [collective, 0])) as Record<Collective, number>;
  if (plan === undefined) return bytes;
  for (const [at, bucket] of planDeviceAllReduce(plan, rank).buckets.entries()) {
    const messages = bucket.steps.flatMap((step) => (step.kind === 'transfer' ? step.messages : []));
    const sent = messages.filter(({ kind }) => kind === 'send').reduce((sum, { length }) => sum + length, 0);
    const { collective, elementBytes = 4 } = plan.buckets[at]!;
    bytes[collective] += steps * sent * elementBytes;
  }
  return bytes;
}
