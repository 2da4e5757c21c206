import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { EngineName, EngineSettings } from './engine.ts';

/** Environment variables. They override the defaults, but not the job spec. */
export interface EngineOverrides {
  /** HAYATE_ENGINE */
  engine: string | undefined;
  /** HAYATE_DEVICE */
  device: string | undefined;
}

/** Settings from the job spec. */
export interface EngineRequest {
  device: EngineSettings['device'];
  precision: WorkerConfig['training']['precision'];
}

/** The selected engine and the reason for it, or a failure class with all problems found. */
export type EngineChoice =
  | { ok: true; engine: EngineName; settings: EngineSettings; reason: string }
  | { ok: false; class: 'configuration'; problems: readonly string[] }
  /** The native engine is not installed for these settings. */
  | { ok: false; class: 'engineMissing'; settings: EngineSettings; problems: readonly string[] };

const engines: readonly EngineName[] = ['wasm', 'cpu', 'node', 'native'];
const devices: readonly EngineSettings['device'][] = ['cpu', 'gpu'];

/**
 * Selects the engine. On the CPU the precedence is HAYATE_ENGINE, the native engine if installed, then WASM. A GPU
 * always uses the native engine and never falls back to the CPU.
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
    ...(device === 'gpu' ? contradictions(overrides, request) : []),
  ];
  if (problems.length > 0) return { ok: false, class: 'configuration', problems };
  const settings: EngineSettings = { device, precision: precisionOf(request.precision) };
  if (device === 'gpu') {
    if (!isInstalled('gpu')) return { ok: false, class: 'engineMissing', settings, problems: [notInstalled(request)] };
    return { ok: true, engine: 'native', settings, reason: `${requesterOf(request)} a GPU` };
  }
  if (engine !== undefined) return { ok: true, engine, settings, reason: 'chosen by HAYATE_ENGINE' };
  return isInstalled('cpu')
    ? { ok: true, engine: 'native', settings, reason: 'installed on this machine' }
    : { ok: true, engine: 'wasm', settings, reason: 'the default' };
}

/** Reports environment variables that conflict with a GPU request. */
function contradictions(overrides: EngineOverrides, request: EngineRequest): string[] {
  const problems: string[] = [];
  if (overrides.device === 'cpu') {
    problems.push(`HAYATE_DEVICE is cpu, but the job requests a GPU; unset HAYATE_DEVICE, or ${withoutGpu}`);
  }
  if (overrides.engine === 'wasm' || overrides.engine === 'cpu' || overrides.engine === 'node') {
    const either = request.device === 'gpu' ? withoutGpu : 'unset HAYATE_DEVICE';
    problems.push(
      `HAYATE_ENGINE is ${overrides.engine}, which computes on the CPU, but ${requesterOf(request)} a GPU; unset HAYATE_ENGINE, or ${either}`,
    );
  }
  return problems;
}

const withoutGpu = "set workers.resourceName to '' in the manifest";

function notInstalled(request: EngineRequest): string {
  const advice =
    'run npx hayate native gpu, or use a worker image built with it (npx hayate native doctor shows details)';
  return `${requesterOf(request)} a GPU, and the native engine for GPUs is not installed here; ${advice}`;
}

function requesterOf({ device }: EngineRequest): string {
  return device === 'gpu' ? 'the job requests' : 'HAYATE_DEVICE requests';
}

function precisionOf(precision: EngineRequest['precision']): EngineSettings['precision'] {
  switch (precision) {
    case 'Float32':
      return 'float32';
    case 'TF32':
      return 'tf32';
  }
}

function oneOf<T extends string>(words: readonly T[], text: string | undefined): T | undefined {
  return words.find((word) => word === text);
}

function unknownProblem(name: string, words: readonly string[], text: string | undefined): string[] {
  const isKnown = text === undefined || text === '' || words.includes(text);
  return isKnown ? [] : [`${name}: "${text}" is not one of ${words.join(', ')}`];
}
