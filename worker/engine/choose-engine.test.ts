import assert from 'node:assert/strict';
import { chooseEngine, type EngineOverrides, type EngineRequest } from './choose-engine.ts';

type Devices = readonly ('cpu' | 'gpu')[];

const both: Devices = ['cpu', 'gpu'];
const onCpu: EngineRequest = { device: 'cpu', precision: 'Float32' };
const onGpu: EngineRequest = { device: 'gpu', precision: 'Float32' };

const choose = (overrides: Partial<EngineOverrides>, request: EngineRequest, installed: Devices) =>
  chooseEngine({ engine: undefined, device: undefined, ...overrides }, request, (device) => installed.includes(device));

/** Formats the choice as `engine device precision`, or as the failure class and messages. */
const chosen = (overrides: Partial<EngineOverrides>, request: EngineRequest, installed: Devices = both) => {
  const choice = choose(overrides, request, installed);
  if (!choice.ok) return `${choice.class}: ${choice.problems.join('; ')}`;
  return `${choice.engine} ${choice.settings.device} ${choice.settings.precision}`;
};

describe('chooseEngine', () => {
  it('defaults to XLA if it is installed, and to WASM otherwise', () => {
    assert.equal(chosen({}, onCpu), 'xla cpu float32');
    assert.equal(chosen({ engine: '', device: '' }, onCpu), 'xla cpu float32');
    assert.equal(chosen({}, onCpu, []), 'wasm cpu float32');
    assert.equal(chosen({}, onCpu, ['gpu']), 'wasm cpu float32');
  });

  it('honours HAYATE_ENGINE without fallback, even if that engine is not installed', () => {
    assert.equal(chosen({ engine: 'wasm' }, onCpu), 'wasm cpu float32');
    assert.equal(chosen({ engine: 'xla' }, onCpu, []), 'xla cpu float32');
  });

  it("uses a GPU with the job's precision if the job requests one", () => {
    assert.equal(chosen({}, onGpu), 'xla gpu float32');
    assert.equal(chosen({ engine: 'xla', device: 'gpu' }, onGpu, ['gpu']), 'xla gpu float32');
    assert.equal(chosen({}, { ...onGpu, precision: 'TF32' }), 'xla gpu tf32');
  });

  it('honours HAYATE_DEVICE if the job requests no GPU', () => {
    assert.equal(chosen({ device: 'gpu' }, onCpu), 'xla gpu float32');
    assert.equal(chosen({ device: 'cpu' }, onCpu), 'xla cpu float32');
  });

  it('runs XLA on the CPU and tfjs-node-gpu on a GPU on request', () => {
    assert.equal(chosen({ engine: 'xla' }, { ...onCpu, precision: 'BFloat16' }), 'xla cpu bfloat16');
    assert.equal(chosen({ engine: 'node' }, onGpu, []), 'node gpu float32');
  });

  it('warns about settings that only XLA implements', () => {
    const request = { precision: 'BFloat16', gradientPrecision: 'BFloat16', deterministic: true } as const;
    const xla = choose({}, { ...request, device: 'gpu' }, both);
    const node = choose({ engine: 'node' }, { ...request, device: 'gpu' }, both);
    const wasm = choose({}, { ...request, device: 'cpu' }, []);
    assert.ok(xla.ok && node.ok && wasm.ok);
    assert.deepEqual([xla.settings, xla.warnings], [{ device: 'gpu', precision: 'bfloat16', deterministic: true }, []]);
    assert.equal(wasm.settings.precision, 'float32');
    assert.match(
      wasm.warnings.join('\n'),
      /^engine wasm ignores training.precision BFloat16.*\n.*gradientPrecision.*$/,
    );
    assert.match(node.warnings.join(), /ignores training.deterministic/);
  });

  it('never falls back from GPU to CPU', () => {
    const missing = chosen({}, onGpu, ['cpu']);
    assert.match(
      missing,
      /^engineMissing: the job requests a GPU, and .* is not installed here; run npx hayate install gpu/,
    );
    assert.match(missing, /npx hayate doctor/);
    assert.match(chosen({ device: 'gpu' }, onCpu, ['cpu']), /^engineMissing: HAYATE_DEVICE requests a GPU, and/);
    assert.match(chosen({ engine: 'xla' }, onGpu, ['cpu']), /^engineMissing: /);
  });

  it('explains how to resolve conflicting settings', () => {
    assert.equal(
      chosen({ engine: 'wasm' }, onGpu),
      "configuration: HAYATE_ENGINE is wasm, which computes on the CPU, but the job requests a GPU; unset HAYATE_ENGINE, or set workers.resourceName to '' in the manifest",
    );
    assert.equal(
      chosen({ engine: 'wasm', device: 'gpu' }, onCpu),
      'configuration: HAYATE_ENGINE is wasm, which computes on the CPU, but HAYATE_DEVICE requests a GPU; unset HAYATE_ENGINE, or unset HAYATE_DEVICE',
    );
    assert.equal(
      chosen({ device: 'cpu' }, onGpu),
      "configuration: HAYATE_DEVICE is cpu, but the job requests a GPU; unset HAYATE_DEVICE, or set workers.resourceName to '' in the manifest",
    );
  });

  it('reports all unknown values together', () => {
    assert.equal(
      chosen({ engine: 'cuda', device: 'tpu' }, onCpu),
      'configuration: HAYATE_ENGINE: "cuda" is not one of wasm, node, xla; HAYATE_DEVICE: "tpu" is not one of cpu, gpu',
    );
  });

  it('gives the reason for its choice', () => {
    const why = (overrides: Partial<EngineOverrides>, request: EngineRequest, installed: Devices) => {
      const choice = choose(overrides, request, installed);
      assert.ok(choice.ok);
      return choice.reason;
    };
    assert.equal(why({}, onCpu, []), 'the default');
    assert.equal(why({}, onCpu, both), 'installed on this machine');
    assert.equal(why({ engine: 'wasm' }, onCpu, both), 'chosen by HAYATE_ENGINE');
    assert.equal(why({}, onGpu, both), 'the job requests a GPU');
    assert.equal(why({ device: 'gpu' }, onCpu, both), 'HAYATE_DEVICE requests a GPU');
  });
});
