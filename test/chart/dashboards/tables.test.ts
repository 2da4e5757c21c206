import assert from 'node:assert/strict';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { dashboards } from './expressions.ts';
import type { Series } from './prometheus.ts';
import { grafanaMissing, hasGrafana, tableOf } from './tables.ts';

const panels = [...dashboards().values()].flatMap((dashboard) => dashboard.panels);
const panelNamed = (name: string) => panels.find(({ title }) => title === name)!;
const sample = (metric: Series['metric'], value: number): Series => ({ metric, value: [0, String(value)] });

describe("dashboard tables with Grafana's transformations @e2e", () => {
  before(function () {
    if (!hasGrafana()) skipTest(this, grafanaMissing);
  });

  it('are all tested here', () => {
    const tables = panels.filter(({ type }) => type === 'table').map(({ title }) => title);
    assert.deepEqual(tables, ['Jobs', 'Memory by rank']);
  });

  it('show each job in one row, also if a query has no value for some jobs or for all', async () => {
    // The two jobs differ only in their namespace.
    const training = { namespace: 'vision', job_name: 'tune' };
    const queued = { namespace: 'speech', job_name: 'tune' };
    const results = {
      phase: [sample({ ...training, phase: 'Running' }, 1), sample({ ...queued, phase: 'Suspended' }, 1)],
      done: [sample(training, 0.25)],
      restarts: [sample(queued, 0), sample(training, 2)],
      waiting: [sample(queued, 90)],
      gpus: [sample(training, 32), sample(queued, 0)],
      loss: [sample(training, 1.5)],
    };
    assert.deepEqual(await tableOf(panelNamed('Jobs'), Object.values(results)), {
      columns: ['Namespace', 'Job', 'Phase', 'Progress', 'Restarts', 'Waiting', 'GPUs', 'Loss'],
      rows: [
        ['vision', 'tune', 'Running', 0.25, 2, undefined, 32, 1.5],
        ['speech', 'tune', 'Suspended', undefined, 0, 90, 0, undefined],
      ],
    });
    const { rows } = await tableOf(panelNamed('Jobs'), Object.values({ ...results, waiting: [] }));
    assert.deepEqual(rows, [
      ['vision', 'tune', 'Running', 0.25, 2, undefined, 32, 1.5],
      ['speech', 'tune', 'Suspended', undefined, 0, undefined, 0, undefined],
    ]);
  });

  it('show the memory of each rank in one row, in the order of the ranks', async () => {
    const bytesByKind = { device: 300, measured: 200, predicted: 100 };
    // Prometheus returns the series of an instant query in no particular order.
    const series = [10, 0, 2].flatMap((rank) =>
      Object.entries(bytesByKind).map(([kind, bytes]) => sample({ rank: String(rank), kind }, bytes + rank)),
    );
    assert.deepEqual(await tableOf(panelNamed('Memory by rank'), [series]), {
      columns: ['Rank', 'Predicted', 'Measured', 'Device'],
      rows: [
        [0, 100, 200, 300],
        [2, 102, 202, 302],
        [10, 110, 210, 310],
      ],
    });
  });

  it('fail with a transformation that Grafana would skip', async () => {
    const panel = { ...panelNamed('Jobs'), transformations: [{ id: 'mrege', options: {} }] };
    await assert.rejects(tableOf(panel, [[]]), /Grafana has no transformation "mrege"/);
  });
});
