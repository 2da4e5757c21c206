import assert from 'node:assert/strict';
import { linesOfConcerns } from './concerns.ts';

describe('the lines of each concern', () => {
  it('count a file once, and keep tests, generated code and manifests out of the product', () => {
    const lines: Record<string, number> = {
      'worker/compile/planner.ts': 1,
      'worker/rank/work.ts': 2,
      'worker/compile/planner.test.ts': 4,
      'worker/compile/testing/state.ts': 8,
      'test/bench/main.ts': 16,
      'deploy/README.md': 32,
      'worker/membership/generated/control.ts': 64,
      'deploy/examples/job.yaml': 128,
    };
    const rows = linesOfConcerns(Object.keys(lines), (file) => lines[file]!);
    assert.deepEqual(Object.fromEntries(rows.filter(([, count]) => count > 0)), {
      'planner, memory, communication': 1,
      'ranks, checkpoints, storage': 2,
      product: 3,
      tests: 4,
      'test support': 8,
      benchmarks: 16,
      Markdown: 32,
    });
  });
});
