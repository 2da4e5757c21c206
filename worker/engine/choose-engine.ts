import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { EngineName, EngineSettings } from './engine.ts';

/** Environment variables. They override the defaults, but not the job spec. */
export interface EngineOverrides {
  /** HAYATE_ENGINE */
  engine: string | undefined;
  /** HAYATE_DEVICE */
  device: string | undefined;
  /** HAYATE_EXPERT_KERNELS */
  expertKernels?: string | undefined;
}

export interface EngineRequest {
  device: EngineSettings['device'];
  precision: WorkerConfig['training']['precision'];
  deterministic?: boolean | undefined;
  gradientPrecision?: WorkerConfig['communication']['gradientPrecision'];
}

export type EngineChoice =
  | { ok: true; engine: EngineName; settings: EngineSettings; reason: string; warnings: readonly string[] }
  | { ok: false; class: 'configuration'; problems: readonly string[] }
  | { ok: false; class: 'engineMissing'; settings: EngineSettings; problems: readonly string[] };

const engines: readonly EngineName[] = ['wasm', 'node', 'xla'];
const devices: readonly EngineSettings['device'][] = ['cpu', 'gpu'];
const precisions = { Float32: 'float32', TF32: 'tf32', BFloat16: 'bfloat16' } as const;

/**
 * Selects the engine. On the CPU, it uses HAYATE_ENGINE if set, else XLA if installed, else WASM. On a GPU, it uses
 * XLA, or tfjs-node-gpu if HAYATE_ENGINE is `node`. A GPU job never falls back to the CPU.
 */
export function chooseEngine(
  overrides: EngineOverrides,
  request: EngineRequest,
  isInstalled: (device: EngineSettings['device']) => boolean,
): EngineChoice {
  const engine = oneOf(engines, overrides.engine);
  const device = request.device === 'gpu' ? 'gpu' : (oneOf(devices, overrides.device) ?? 'cpu');
  const problems = [
    ...unknownProblem('HAYATE_ENGINE', engines, overrides.engine),
    ...unknownProblem('HAYATE_DEVICE', devices, overrides.device),
    ...unknownProblem('HAYATE_EXPERT_KERNELS', ['on', 'off'], overrides.expertKernels),
    ...(device === 'gpu' ? contradictions(overrides, request) : []),
  ];
  if (problems.length > 0) return { ok: false, class: 'configuration', problems };
  const settings = withExpertSwitch(xlaSettings({ ...request, device }), overrides.expertKernels);
  const choose = (name: EngineName, reason: string): EngineChoice => ({
    ok: true,
    engine: name,
    reason,
    settings: name === 'xla' ? settings : { device, precision: 'float32' },
    warnings: name === 'xla' ? [] : ignoredFields({ ...request, device }).map((field) => ignoredWarning(name, field)),
  });
  if (device === 'gpu' && engine !== 'node') {
    if (!isInstalled('gpu')) return { ok: false, class: 'engineMissing', settings, problems: [notInstalled(request)] };
    return choose('xla', `${requesterOf(request)} a GPU`);
  }
  if (engine !== undefined) return choose(engine, 'chosen by HAYATE_ENGINE');
  return isInstalled('cpu') ? choose('xla', 'installed on this machine') : choose('wasm', 'the default');
}

export function xlaSettings({ device, precision, deterministic }: EngineRequest): EngineSettings {
  return { device, precision: precisions[precision], ...(deterministic && { deterministic }) };
}

/** @param value that of HAYATE_EXPERT_KERNELS */
export function withExpertSwitch(settings: EngineSettings, value: string | undefined): EngineSettings {
  return value === 'off' ? { ...settings, expertKernels: false } : settings;
}

/** The requested settings that only XLA implements. */
function ignoredFields({ device, precision, gradientPrecision, deterministic }: EngineRequest): string[] {
  return [
    ...(precision === 'Float32' ? [] : [`training.precision ${precision} and computes in float32`]),
    ...(gradientPrecision === 'BFloat16' ? ['communication.gradientPrecision and all-reduces in float32'] : []),
    ...(deterministic === true && device === 'gpu' ? ['training.deterministic'] : []),
  ];
}

function ignoredWarning(engine: EngineName, field: string): string {
  return `engine ${engine} ignores ${field}; only XLA implements it (see npx hayate install --help)`;
}

function contradictions(overrides: EngineOverrides, request: EngineRequest): string[] {
  const problems: string[] = [];
  if (overrides.device === 'cpu') {
    problems.push(`HAYATE_DEVICE is cpu, but the job requests a GPU; unset HAYATE_DEVICE, or ${withoutGpu}`);
  }
  if (overrides.engine === 'wasm') {
    const either = request.device === 'gpu' ? withoutGpu : 'unset HAYATE_DEVICE';
    problems.push(
      `HAYATE_ENGINE is wasm, which computes on the CPU, but ${requesterOf(request)} a GPU; unset HAYATE_ENGINE, or ${either}`,
    );
  }
  return problems;
}

const withoutGpu = "set workers.resourceName to '' in the manifest";

function notInstalled(request: EngineRequest): string {
  const advice = 'run npx hayate install gpu, or use a worker image built with it (npx hayate doctor shows details)';
  return `${requesterOf(request)} a GPU, and the engine for GPUs is not installed here; ${advice}`;
}

function requesterOf({ device }: EngineRequest): string {
  return device === 'gpu' ? 'the job requests' : 'HAYATE_DEVICE requests';
}

function oneOf<T extends string>(words: readonly T[], text: string | undefined): T | undefined {
  return words.find((word) => word === text);
}

function unknownProblem(name: string, words: readonly string[], text: string | undefined): string[] {
  const isKnown = text === undefined || text === '' || words.includes(text);
  return isKnown ? [] : [`${name}: "${text}" is not one of ${words.join(', ')}`];
}
