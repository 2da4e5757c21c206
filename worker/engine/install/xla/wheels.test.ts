import assert from 'node:assert/strict';
import { pluginWheels } from './wheels.ts';

describe('the wheels of the GPU engine', () => {
  it('are installed with their licenses, because the GPU image redistributes them', () => {
    const unlicensed = pluginWheels.gpu.wheels.filter(({ files }) => !files.some((file) => /license/i.test(file)));
    // These wheels have no license file. That of jaxlib covers XLA and its dependencies.
    assert.deepEqual(
      unlicensed.map((wheel) => wheel.package),
      ['xla-cpu-pjrt', 'jax-cuda13-pjrt'],
    );
  });
});
