import { withExpertSwitch } from '../../worker/engine/choose-engine.ts';
import { type Engine, type EngineSettings } from '../../worker/engine/engine.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { EngineError } from '../../worker/errors/engine-error.ts';

/** Command-line options for device and precision, for node:util's parseArgs. */
export const engineOptions = {
  device: { type: 'string', default: 'cpu' },
  precision: { type: 'string', default: 'float32' },
  deterministic: { type: 'boolean', default: false },
} as const;

/** {@link engineOptions} for benchmarks that are meant for a GPU. */
export const xlaGpuOptions = {
  ...engineOptions,
  device: { type: 'string', default: 'gpu' },
  precision: { type: 'string', default: 'bfloat16' },
} as const;

/** Parses --device. Throws RangeError for an unknown device. */
export function deviceOption(text: string): EngineSettings['device'] {
  if (text === 'cpu' || text === 'gpu') return text;
  throw new RangeError(`--device ${text}: expected cpu or gpu`);
}

/** Parses --device and --precision. Throws RangeError if they are invalid or incompatible. */
export function engineSettings(values: { device: string; precision: string; deterministic?: boolean }): EngineSettings {
  const device = deviceOption(values.device);
  const { precision } = values;
  if (precision !== 'float32' && precision !== 'tf32' && precision !== 'bfloat16') {
    throw new RangeError(`--precision ${precision}: expected float32, tf32 or bfloat16`);
  }
  if (precision === 'tf32' && device === 'cpu') throw new RangeError('--precision tf32 is for GPUs; add --device gpu');
  return { device, precision, ...(values.deterministic && { deterministic: true }) };
}

/** Opens an engine. Throws RangeError if it is not installed. */
export async function openBenchEngine(name: 'wasm' | 'xla', settings: EngineSettings): Promise<Engine> {
  try {
    return await openEngine(name, withExpertSwitch(settings, process.env['HAYATE_EXPERT_KERNELS']));
  } catch (error) {
    if (!(error instanceof EngineError) || error.code !== 'engineMissing') throw error;
    throw new RangeError(`--engine ${name}: ${error.message}`, { cause: error });
  }
}
