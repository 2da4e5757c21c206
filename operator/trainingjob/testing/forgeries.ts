/** Jobs of a hostile tenant, who writes their status to disturb the jobs of others. */
import { SimulatedNodes } from './simulated-nodes.ts';

/** The operator creates no pods for these jobs. */
export const forgerSpecs = {
  managedElsewhere: { managedBy: 'example.com/nobody' },
  invalid: {
    workers: {
      replicas: 1,
      resourceName: 'nvidia.com/gpu',
      template: { spec: { serviceAccountName: 'hayate-operator' } },
    },
  },
} as const;
export type Forger = keyof typeof forgerSpecs;

const isTrue = (type: string, reason: string) => ({
  type,
  status: 'True',
  reason,
  message: '',
  lastTransitionTime: '2026-01-01T00:00:00Z',
});

/** The statuses that affect other jobs. Each takes the time that it claims. */
export const claims = {
  resizes: (time: string) => ({
    phase: 'Restarting',
    conditions: [isTrue('Restarting', 'Resized')],
    restarts: { counted: 0, nextTime: time },
  }),
  growsInQueue: (time: string) => ({
    conditions: [isTrue('Restarting', 'Resized'), isTrue('Admitted', 'Admitted')],
    elastic: { replicas: 2, nodeCapacity: 1, resizes: [{ time, from: 1, to: 2, message: '' }] },
  }),
  waitsForNodes: (time: string) => ({
    phase: 'Restarting',
    conditions: [isTrue('Restarting', 'Yielded')],
    scheduling: { waitingFor: 'Nodes' },
    restarts: { counted: 0, nextTime: time },
  }),
} as const;
export type Claim = keyof typeof claims;

/** Adds a job without pods to `site`, whose status makes a claim for the time `offsetSeconds` from now. */
export function forge(site: SimulatedNodes, forger: Forger, claim: Claim, offsetSeconds: number): SimulatedNodes {
  const job = new SimulatedNodes(site, { replicas: 1 }, forgerSpecs[forger]);
  job.forgeStatus(claims[claim](new Date(site.nowMs + 1000 * offsetSeconds).toISOString()));
  // The tenant undoes each correction of the status, which has the same effect as a job that is never reconciled.
  job.reconcileOnce = () => 0;
  return job;
}

/** An offset that puts a claim decades ahead. */
export const farFutureSeconds = 2e9;
