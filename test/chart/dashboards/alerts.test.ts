import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parse } from 'yaml';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { findPrometheus, prometheusMissing } from './prometheus.ts';
import { recordedMinutes, simulatedJobs } from './simulated-jobs.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const runbook = readFileSync(path.join(root, 'docs/guides/runbook.md'), 'utf8');
const rules = path.join(root, 'charts/hayate/alerts.yaml');

interface Rule {
  alert: string;
  labels: { severity: string };
  annotations: Record<string, string>;
}
const alerts = (parse(readFileSync(rules, 'utf8')) as { groups: { rules: Rule[] }[] }).groups.flatMap((g) => g.rules);

/**
 * One hour of series with one sample per minute, in promtool notation: `0+2x60` starts at 0 and grows by 2 per minute.
 */
type Hour = Record<string, string>;

const healthy = (job: string): Hour => ({
  [`hayate_job_phase{${job},phase="Running"}`]: '1x60',
  [`hayate_job_progress_timestamp_seconds{${job}}`]: '0+60x60',
  [`hayate_job_step{${job}}`]: '0+100x60',
  [`hayate_micro_batches_total{${job},rank="0"}`]: '0+100x60',
  [`hayate_job_steps{${job}}`]: '9000x60',
  [`hayate_job_restarts_total{${job}}`]: '7x60',
  [`hayate_step_seconds_sum{${job},rank="0"}`]: '0+60x60',
  [`hayate_exposed_communication_seconds_sum{${job},rank="0"}`]: '0+15x60',
  [`hayate_memory_peak_bytes{${job},rank="0",kind="predicted"}`]: '1e9x60',
  [`hayate_memory_peak_bytes{${job},rank="0",kind="measured"}`]: '1e9x60',
  [`hayate_memory_peak_bytes{${job},rank="0",kind="device"}`]: '1.1e9x60',
});

const good = 'namespace="n",job_name="good"';
const bad = 'namespace="n",job_name="bad"';
const leader = { 'hayate_leader{namespace="h",pod="a"}': '0x60', 'hayate_leader{namespace="h",pod="b"}': '1x60' };

/** The job `bad` has finished no step since the tenth minute. */
const stalled = {
  [`hayate_job_progress_timestamp_seconds{${bad}}`]: '600x60',
  [`hayate_micro_batches_total{${bad},rank="0"}`]: '1000x60',
};

/** The job `bad` has not trained for an hour or longer. `phases` has the series of each phase that the job was in. */
const waitingIn = (phases: Record<string, string>): Hour => ({
  [`hayate_job_phase{${bad},phase="Running"}`]: '0x60',
  [`hayate_job_step{${bad}}`]: '1000x60',
  [`hayate_job_waiting_seconds{${bad}}`]: '0+60x60',
  ...Object.fromEntries(
    Object.entries(phases).map(([phase, values]) => [`hayate_job_phase{${bad},phase="${phase}"}`, values]),
  ),
});

/** Scenario for the job `bad` → the only alert that must fire. No alert may fire for the job `good`. */
const causes: Record<string, { series: Hour; fires?: string }> = {
  'nothing is wrong': { series: {} },
  'it failed half an hour ago': {
    series: {
      [`hayate_job_phase{${bad},phase="Running"}`]: '1x30 0x30',
      [`hayate_job_phase{${bad},phase="Failed"}`]: '0x30 1x30',
    },
    fires: 'HayateJobFailed',
  },
  'it failed more than an hour ago': {
    series: {
      [`hayate_job_phase{${bad},phase="Running"}`]: '0x60',
      [`hayate_job_phase{${bad},phase="Failed"}`]: '1x60',
    },
  },
  'steps no longer complete': {
    series: stalled,
    fires: 'HayateJobStalled',
  },
  'the operator cannot read its reports, and Prometheus sees its steps': {
    series: { [`hayate_job_progress_timestamp_seconds{${bad}}`]: '600x60' },
  },
  'a step takes long, and its micro-batches complete': {
    series: { [`hayate_job_progress_timestamp_seconds{${bad}}`]: '600x60', [`hayate_job_step{${bad}}`]: '1000x60' },
  },
  'a pass takes 20 minutes, and none has ended for 50': {
    series: { ...stalled, [`hayate_job_pass_seconds{${bad}}`]: '1200x60' },
  },
  'a pass takes 10 minutes, and none has ended for 50': {
    series: { ...stalled, [`hayate_job_pass_seconds{${bad}}`]: '600x60' },
    fires: 'HayateJobStalled',
  },
  'it is suspended': {
    series: { ...stalled, [`hayate_job_phase{${bad},phase="Running"}`]: '0x60' },
  },
  'it has completed all steps and is running validation': {
    series: { ...stalled, [`hayate_job_step{${bad}}`]: '9000x60' },
  },
  'it has been restarting for 31 minutes': {
    series: { ...waitingIn({ Restarting: '0x28 1x31' }), [`hayate_job_waiting_seconds{${bad}}`]: '0x28 0+60x31' },
    fires: 'HayateJobCannotRestart',
  },
  'it has been restarting for 30 minutes': {
    series: { ...waitingIn({ Restarting: '0x29 1x30' }), [`hayate_job_waiting_seconds{${bad}}`]: '0x29 0+60x30' },
  },
  'it is unschedulable, and alternates between Restarting and Queued': {
    series: waitingIn({ Restarting: '1x14 0x14 1x14 0x15', Queued: '0x14 1x14 0x14 1x15' }),
    fires: 'HayateJobCannotRestart',
  },
  'it has been Starting and Restarting for 25 minutes in total': {
    series: waitingIn({ Queued: '1x35 0x24', Starting: '0x35 1x14 0x9', Restarting: '0x50 1x9' }),
    fires: 'HayateJobCannotRestart',
  },
  'it cannot restart, and the operator has had two leaders': {
    series: {
      ...waitingIn({}),
      [`hayate_job_phase{${bad},phase="Restarting",pod="a"}`]: '_x30 1x14 stale',
      [`hayate_job_phase{${bad},phase="Restarting",pod="b"}`]: '_x45 1x15',
    },
    fires: 'HayateJobCannotRestart',
  },
  'it cannot start, and has never trained': {
    series: { ...waitingIn({ Starting: '1x60' }), [`hayate_job_step{${bad}}`]: '0x60' },
  },
  'it could not restart, and is now suspended': {
    series: {
      ...waitingIn({ Restarting: '1x55 0x4', Suspended: '0x55 1x4' }),
      [`hayate_job_waiting_seconds{${bad}}`]: '0+60x55 0x4',
    },
  },
  'it has waited in Queued, and has been starting for 24 minutes': {
    series: waitingIn({ Queued: '1x36 0x23', Starting: '0x36 1x23' }),
  },
  'a checkpoint has been overdue for five minutes': {
    series: { [`hayate_job_checkpoint_overdue{${bad}}`]: '0x55 1x5' },
    fires: 'HayateCheckpointOverdue',
  },
  'a checkpoint has just become overdue': { series: { [`hayate_job_checkpoint_overdue{${bad}}`]: '0x59 1' } },
  'it was suspended with an overdue checkpoint': {
    series: {
      [`hayate_job_checkpoint_overdue{${bad}}`]: '1x60',
      [`hayate_job_phase{${bad},phase="Suspended"}`]: '1x60',
    },
  },
  'it restarts three times': {
    series: { [`hayate_job_restarts_total{${bad}}`]: '0x20 1x10 2x10 3x20' },
    fires: 'HayateJobRestartingFrequently',
  },
  'it restarts twice': { series: { [`hayate_job_restarts_total{${bad}}`]: '0x30 1x10 2x20' } },
  'it replaces a deleted job of the same name that restarted often': {
    series: { [`hayate_job_restarts_total{${bad}}`]: '9x30 0x30' },
  },
  'exposed communication is half of the step time': {
    series: { [`hayate_exposed_communication_seconds_sum{${bad},rank="0"}`]: '0+30x60' },
    fires: 'HayateJobCommunicationBound',
  },
  'it uses a byte more than planned': {
    series: { [`hayate_memory_peak_bytes{${bad},rank="0",kind="measured"}`]: '1000000001x60' },
    fires: 'HayateMemoryAbovePlan',
  },
  'the allocator of its GPU holds a third more than planned': {
    series: { [`hayate_memory_peak_bytes{${bad},rank="0",kind="device"}`]: '1.33e9x60' },
    fires: 'HayateMemoryAbovePlan',
  },
};

/** The cases for which the runbook has a query instead of an alert, in the order of its queries. */
const unalerted = ['never trained', 'queued', 'shrunk', 'no progress'] as const;
const queries = Array.from(runbook.matchAll(/```promql\n(.*?)```/gs), ([, query]) => query!);
const workers = `hayate_job_workers{${bad}}`;

/** Scenario for the job `bad` → the only query of the runbook that must find the job. No alert may fire. */
const waits: Record<string, { series: Hour; foundBy?: (typeof unalerted)[number] }> = {
  'it has reported no step': {
    series: { ...waitingIn({ Starting: '1x60' }), [`hayate_job_step{${bad}}`]: '_x60' },
    foundBy: 'never trained',
  },
  'it is queued at step 0': {
    series: { ...waitingIn({ Queued: '1x60' }), [`hayate_job_step{${bad}}`]: '0x60' },
    foundBy: 'never trained',
  },
  'it waits for its dependencies': {
    series: {
      ...waitingIn({ Waiting: '1x60' }),
      [`hayate_job_step{${bad}}`]: '_x60',
      [`hayate_job_waiting_seconds{${bad}}`]: '0x60',
    },
  },
  'it has trained, and stays in Queued': { series: waitingIn({ Queued: '1x60' }), foundBy: 'queued' },
  'it has trained, and restarts for 15 minutes of the hour': {
    series: waitingIn({ Queued: '1x45 0x14', Restarting: '0x45 1x14' }),
    foundBy: 'queued',
  },
  'it trains again after a long time in Queued': {
    series: {
      ...waitingIn({ Queued: '1x50 0x9', Running: '0x50 1x9' }),
      [`hayate_job_waiting_seconds{${bad}}`]: '0+60x50 0x9',
    },
  },
  'it has shrunk': { series: { [workers]: '4x20 3x39' }, foundBy: 'shrunk' },
  'it has shrunk under an earlier leader of the operator': {
    series: {
      [`hayate_job_workers{${bad},pod="a"}`]: '4x20 stale',
      [`hayate_job_workers{${bad},pod="b"}`]: '_x22 3x38',
    },
    foundBy: 'shrunk',
  },
  'it has grown again': { series: { [workers]: '4x20 3x19 4x19' } },
  'it has shrunk, and has finished': {
    series: { [workers]: '4x20 3x39', [`hayate_job_phase{${bad},phase="Running"}`]: '1x50 0x9' },
  },
};

describe('alerts @e2e', () => {
  let promtool: string;
  let directory: string;
  before(function () {
    const found = findPrometheus('promtool');
    if (found === undefined) skipTest(this, prometheusMissing);
    promtool = found;
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-alerts-'));
  });
  after(() => rmSync(directory, { recursive: true, force: true }));

  /**
   * Evaluates the rules over `minutes` with promtool. `fires` lists the labels of the series that `query` must give at
   * the end. By default, these are the alerts.
   */
  const expect = (series: Hour, fires: readonly string[], query = 'ALERTS{alertstate="firing"}', minutes = 60) => {
    const file = path.join(directory, 'test.json');
    const test = {
      rule_files: [rules],
      evaluation_interval: '1m',
      tests: [
        {
          interval: '1m',
          input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
          promql_expr_test: [
            {
              expr: `count by (alertname, job_name) (${query})`,
              eval_time: `${minutes}m`,
              exp_samples: fires.map((labels) => ({ labels: `{${labels}}`, value: 1 })),
            },
          ],
        },
      ],
    };
    writeFileSync(file, JSON.stringify(test));
    try {
      execFileSync(promtool, ['test', 'rules', file], { encoding: 'utf8', stdio: 'pipe' });
    } catch (error) {
      const { stdout, stderr } = error as { stdout: string; stderr: string };
      assert.fail(stdout + stderr);
    }
  };

  for (const [cause, { series, fires }] of Object.entries(causes)) {
    it(`${fires === undefined ? 'stay silent' : `fire ${fires}`} when ${cause}`, () => {
      expect(
        { ...healthy(good), ...healthy(bad), ...leader, ...series },
        fires === undefined ? [] : [`alertname="${fires}",job_name="bad"`],
      );
    });
  }

  it('fire HayateNoLeader when all replicas are on standby or none is scraped', () => {
    expect({ 'hayate_leader{namespace="h",pod="a"}': '0x60' }, ['alertname="HayateNoLeader"']);
    expect({}, ['alertname="HayateNoLeader"']);
  });

  it('resolve HayateJobCannotRestart while the operator has no leader', () => {
    const untilLeaderIsLost = {
      [`hayate_job_phase{${bad},phase="Restarting"}`]: '1x55 stale',
      [`hayate_job_step{${bad}}`]: '1000x55 stale',
      [`hayate_job_waiting_seconds{${bad}}`]: '0+60x55 stale',
    };
    expect(untilLeaderIsLost, ['alertname="HayateNoLeader"']);
  });

  for (const [wait, { series, foundBy }] of Object.entries(waits)) {
    it(`stay silent when ${wait}, which ${foundBy ? 'one' : 'no'} query of the runbook finds`, () => {
      assert.equal(queries.length, unalerted.length);
      const all = { ...healthy(good), ...healthy(bad), ...leader, ...series };
      expect(all, []);
      for (const [at, name] of unalerted.entries())
        expect(all, name === foundBy ? ['job_name="bad"'] : [], queries[at]);
    });
  }

  // A job that has trained, and then stands still for an hour, has raised an alert, unless it is suspended, queued or
  // has succeeded. The runbook must have a query for each exception.
  describe("on the operator's own metrics", () => {
    const everFired = `max_over_time(ALERTS{alertstate="firing"}[${recordedMinutes}m])`;
    const withoutProgress = queries[unalerted.indexOf('no progress')]!;
    for (const [story, { record, phase, fires = [], needsQuery }] of Object.entries(simulatedJobs)) {
      it(`${fires.length === 0 ? 'stay silent' : `fire ${fires.join(' and ')}`} when ${story}`, () => {
        const recording = record();
        assert.equal(recording.phase, phase);
        const series = { ...recording.series, hayate_leader: `1x${recordedMinutes}` };
        const fired = fires.map((alert) => `alertname="${alert}",job_name="vgg"`);
        expect(series, fired, everFired, recordedMinutes);
        if (fires.length === 0) expect(series, needsQuery ? ['job_name="vgg"'] : [], withoutProgress, recordedMinutes);
      });
    }
  });

  it('have the severities that the monitoring guide gives', () => {
    const guide = readFileSync(path.join(root, 'docs/guides/monitoring.md'), 'utf8');
    const listed = Array.from(guide.matchAll(/^\| \[(Hayate\w+)\]\S+ +\| `(\w+)`/gm), ([, alert, level]) => [
      alert,
      level,
    ]);
    assert.deepEqual(
      Object.fromEntries(listed),
      Object.fromEntries(alerts.map(({ alert, labels }) => [alert, labels.severity])),
    );
  });

  it('are all tested and have a runbook section', () => {
    const tested = new Set(['HayateNoLeader', ...Object.values(causes).flatMap(({ fires }) => fires ?? [])]);
    assert.deepEqual(new Set(alerts.map(({ alert }) => alert)), tested);
    for (const { alert } of alerts) {
      assert.ok(runbook.includes(`\n## ${alert}\n`), `docs/guides/runbook.md has no section ${alert}`);
    }
  });
});
