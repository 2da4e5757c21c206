import assert from 'node:assert/strict';
import { ApiError } from '../kube/errors.ts';
import type { EventContent } from '../kube/events.ts';
import { ManualClock } from '../kube/testing/manual-clock.ts';
import { trainingJobController } from './controller.ts';
import type { Api } from './execute.ts';
import { ReportReader } from './status/progress.ts';
import { SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

/** Returns the events of a reconcile in which writing the status throws `error`. */
async function eventsAfter(error: Error): Promise<string[]> {
  const clock = new ManualClock();
  const events: string[] = [];
  const record = ({ metadata }: { metadata: { name: string } }, { type, reason, message }: EventContent) =>
    Promise.resolve(void events.push(`${metadata.name} ${type} ${reason}: ${message}`));
  const reconcile = trainingJobController({
    caches: new SimulatedCluster(specOf({ suspend: true })),
    reports: new ReportReader({ clock, onReport: () => {} }),
    api: { patchStatus: () => Promise.reject(error) } as unknown as Api,
    events: { record },
    clock,
    settings: { workerImage: 'w:1' },
    onTransition: () => {},
  });
  await assert.rejects(reconcile('n/vgg', new AbortController().signal), error);
  return events;
}

describe('a reconcile that throws', () => {
  it('records the message of the error in an event of the job', async () => {
    for (const error of [new TypeError('x.map is not a function'), new ApiError(422, 'Invalid', 'status is invalid')]) {
      const problem = 'the operator cannot reconcile the job, so its status may be out of date';
      assert.deepEqual(await eventsAfter(error), [`vgg Warning ReconcileError: ${problem}: ${error.message}`]);
    }
  });

  it('records no event for a conflict or an outage of the API server', async () => {
    for (const code of [409, 503]) assert.deepEqual(await eventsAfter(new ApiError(code, 'Transient', 'retry')), []);
  });
});
