import assert from 'node:assert/strict';
import { env } from 'node:process';
import { installProblem } from '../../install/installed.ts';
import { loadAddon } from '../../install/load.ts';
import { cpuRelease } from '../../install/release.ts';
import type { KernelCall } from '../../kernel-call.ts';
import { NativeEngine } from '../engine.ts';
import { opsInPlace } from '../in-place.ts';
import { sessionConfig } from '../session-config.ts';

const logits = Float32Array.of(2, -1, 0.5, 0, 3, -2, 1, 1, 1);
const labelsOf = {
  'class indices': [Int32Array.of(2, 0, 1), [3], 'int32'],
  'dense labels': [Float32Array.of(0, 0, 1, 1, 0, 0, 0, 0.5, 0.25), [3, 3], 'float32'],
} as const;

describe('deterministic cross-entropy @native', () => {
  before(function () {
    const problem = installProblem(env);
    if (problem === undefined) return;
    console.log(`      skipped: ${problem}`);
    this.skip();
  });

  /** Returns the loss and the gradient. Also checks that all tensors were released. */
  function computed(deterministic: boolean, [labels, shape, dtype]: (typeof labelsOf)[keyof typeof labelsOf]) {
    const addon = loadAddon(cpuRelease, env);
    const context = addon.createContext(sessionConfig({ opThreads: 1 }), '/device:CPU:0', 1);
    const engine = new NativeEngine(addon, context, opsInPlace(addon, context), 'cpu', [], deterministic);
    const inputs = {
      dy: engine.upload(Float32Array.of(0.5), [], 'float32'),
      logits: engine.upload(logits, [3, 3], 'float32'),
      labels: engine.upload(labels, shape, dtype),
    };
    const before = engine.liveBytes();
    const values = ['SoftmaxCrossEntropy', 'SoftmaxCrossEntropyGrad'].flatMap((kernel) => {
      const node: KernelCall = { kernel, inputs: {}, attrs: {}, outputs: [] };
      const [output] = engine.run(node, inputs);
      const numbers = [...engine.read(output!)];
      engine.free(output!);
      return numbers;
    });
    assert.equal(engine.liveBytes(), before);
    engine.dispose();
    return values;
  }

  for (const [what, labels] of Object.entries(labelsOf)) {
    it(`matches the default implementation for ${what}`, () => {
      const [composed, usual] = [computed(true, labels), computed(false, labels)];
      assert.equal(composed.length, 10);
      composed.forEach((value, at) => {
        assert.ok(Math.abs(value - usual[at]!) < 1e-6, `${value} where ${usual[at]} is right`);
      });
    });
  }
});
