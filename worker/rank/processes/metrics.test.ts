import assert from 'node:assert/strict';
import { joinMetrics } from './metrics.ts';

const metrics = (rank: number, extra = '') => `# HELP hayate_step Steps done.
# TYPE hayate_step gauge
hayate_step{rank="${rank}"} ${10 + rank}

# HELP hayate_step_seconds Time of a training step.
# TYPE hayate_step_seconds histogram
hayate_step_seconds_sum{rank="${rank}"} 1
hayate_step_seconds_count{rank="${rank}"} 2
${extra}`;

describe('metrics of several ranks', () => {
  it('are grouped by name under a single HELP and TYPE', () => {
    assert.equal(
      joinMetrics([metrics(0), metrics(1, '\n# HELP a_total A.\n# TYPE a_total counter\na_total{rank="1"} 3\n')]),
      `# HELP hayate_step Steps done.
# TYPE hayate_step gauge
hayate_step{rank="0"} 10
hayate_step{rank="1"} 11

# HELP hayate_step_seconds Time of a training step.
# TYPE hayate_step_seconds histogram
hayate_step_seconds_sum{rank="0"} 1
hayate_step_seconds_count{rank="0"} 2
hayate_step_seconds_sum{rank="1"} 1
hayate_step_seconds_count{rank="1"} 2

# HELP a_total A.
# TYPE a_total counter
a_total{rank="1"} 3
`,
    );
  });

  it('are empty if no rank responds', () => assert.equal(joinMetrics([]).trim(), ''));
});
