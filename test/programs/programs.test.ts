import assert from 'node:assert/strict';
import { globSync } from 'node:fs';
import { env } from 'node:process';
import { buildTraining } from '../../worker/compile/build.ts';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { testSettings } from '../../worker/engine/testing/native-setup.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { train } from '../comparison/train.ts';
import { referenceLosses } from './reference-losses.ts';

const here = import.meta.dirname;
const programs = globSync('**/*.ts', { cwd: here }).filter(
  (file) => !/^(samples|reference-losses|.*\.test)\.ts$/.test(file),
);
const steps = 40;
const [batchSize, seed] = [16, 1];

for (const engine of ['wasm', 'native'] as const) {
  describe(`typical user programs on the ${engine} engine${engine === 'native' ? ' @native' : ''}`, function () {
    before(function () {
      const problem = engine === 'native' ? installProblem(env, testSettings.device) : undefined;
      if (problem === undefined) return;
      console.log(`      skipped: ${problem}`);
      this.skip();
    });

    for (const file of programs.toSorted()) {
      it(`learn: ${file}`, async () => {
        const program = await loadProgram({ module: file }, here);
        const opened = await openEngine(engine, engine === 'native' ? testSettings : undefined);
        const request = { program, parameters: {}, batchSize, seed, recycling: true, engine: opened };
        const { losses, warnings } = await train(await buildTraining(request), steps);
        assert.deepEqual(warnings, []);
        const mean = (some: readonly number[]) => some.reduce((sum, loss) => sum + loss, 0) / some.length;
        const [before, after] = [mean(losses.slice(0, 8)), mean(losses.slice(-8))];
        assert.ok(after < 0.95 * before, `the loss went from ${before} to ${after}`);
      });
    }

    for (const file of programs.filter((each) => each.startsWith('kinds/'))) {
      it(`match the losses of stock TensorFlow.js: ${file}`, async () => {
        const program = await loadProgram({ module: file }, here);
        const opened = await openEngine(engine, engine === 'native' ? testSettings : undefined);
        const request = { program, parameters: {}, batchSize, seed, recycling: true, engine: opened };
        const { losses } = await train(await buildTraining(request));
        const expected = await referenceLosses(program, batchSize, seed);
        const isNear = losses.every((loss, step) => Math.abs(loss / (expected[step] as number) - 1) < 2e-4);
        assert.ok(isNear, `losses are ${losses.join(', ')}, expected ${expected.join(', ')}`);
      });
    }
  });
}
