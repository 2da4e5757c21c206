// `.ci/run` makes every mocha process load this file.
import { appendFileSync } from 'node:fs';
import path from 'node:path';
import { type Context, Runnable } from 'mocha';

const root = path.resolve(import.meta.dirname, '../../..');
const { HAYATE_TEST_TIMES: times, HAYATE_TEST_TIMEOUT_FACTOR: factor } = process.env;

// Unlike mocha's --timeout, this also extends the timeouts that tests set themselves.
if (factor !== undefined) {
  const timeout = Reflect.get(Runnable.prototype, 'timeout') as (this: Runnable, ...ms: number[]) => Runnable | number;
  Object.assign(Runnable.prototype, {
    timeout(this: Runnable, ...ms: number[]) {
      const result = timeout.apply(this, ms);
      return typeof result === 'number' ? result * Number(factor) : result;
    },
  });
}

let lastMs = 0;

/** Records the time of each test with its file, including the hooks before it. */
export const mochaHooks = {
  beforeAll(): void {
    lastMs = performance.now();
  },
  afterEach(this: Context): void {
    const [fromMs, file = root] = [lastMs, this.currentTest?.file];
    lastMs = performance.now();
    if (times !== undefined) appendFileSync(times, `${Math.round(lastMs - fromMs)} ${path.relative(root, file)}\n`);
  },
};
