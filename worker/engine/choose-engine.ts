import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { EngineName, EngineSettings } from './engine.ts';

/** Environment variables. They override the defaults, but not the job spec. */
export interface Forced {
  /** HAYATE_ENGINE */
  engine: string | undefined;
  /** HAYATE_DEVICE */
  device: string | undefined;
}

/** Settings from the job spec. */
export interface Asked {
  device: EngineSettings['device'];
  precision: WorkerConfig['training']['precision'];
}

/** The selected engine and the reason for it, or a failure class with all problems found. */
export type EngineChoice =
  | { ok: true; engine: EngineName; settings: EngineSettings; why: string }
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
  forced: Forced,
  asked: Asked,
  isInstalled: (device: EngineSettings['device']) => boolean,
): EngineChoice {
  const engine = oneOf(engines, forced.engine);
  const device = asked.device === 'gpu' ? 'gpu' : (oneOf(devices, forced.device) ?? 'cpu');
  const problems = [
    ...unknownProblem('HAYATE_ENGINE', engines, forced.engine),
    ...unknownProblem('HAYATE_DEVICE', devices, forced.device),
    ...(device === 'gpu' ? contradictions(forced, asked) : []),
  ];
  if (problems.length > 0) return { ok: false, class: 'configuration', problems };
  const settings: EngineSettings = { device, precision: precisionOf(asked.precision) };
  if (device === 'gpu') {
    if (!isInstalled('gpu')) return { ok: false, class: 'engineMissing', settings, problems: [notInstalled(asked)] };
    return { ok: true, engine: 'native', settings, why: `${wishOf(asked)} a GPU` };
  }
  if (engine !== undefined) return { ok: true, engine, settings, why: 'chosen by HAYATE_ENGINE' };
  return isInstalled('cpu')
    ? { ok: true, engine: 'native', settings, why: 'installed on this machine' }
    : { ok: true, engine: 'wasm', settings, why: 'the default' };
}

/** Reports environment variables that conflict with a GPU request. */
function contradictions(forced: Forced, asked: Asked): string[] {
  const problems: string[] = [];
  if (forced.device === 'cpu') {
    problems.push(`HAYATE_DEVICE is cpu, but the job asks for a GPU; unset HAYATE_DEVICE, or ${withoutGpu}`);
  }
  if (forced.engine === 'wasm' || forced.engine === 'cpu' || forced.engine === 'node') {
    const either = asked.device === 'gpu' ? withoutGpu : 'unset HAYATE_DEVICE';
    problems.push(
      `HAYATE_ENGINE is ${forced.engine}, which computes on the CPU, but ${wishOf(asked)} a GPU; unset HAYATE_ENGINE, or ${either}`,
    );
  }
  return problems;
}

const withoutGpu = "set workers.resourceName to '' in the manifest";

function notInstalled(asked: Asked): string {
  const advice = 'run npx hayate native gpu, or use a worker image built with it (npx hayate native doctor says why)';
  return `${wishOf(asked)} a GPU, and the native engine for GPUs is not installed here; ${advice}`;
}

function wishOf({ device }: Asked): string {
  return device === 'gpu' ? 'the job asks for' : 'HAYATE_DEVICE asks for';
}

function precisionOf(precision: Asked['precision']): EngineSettings['precision'] {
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
  return isKnown ? [] : [`${name}: "${text}" is none of ${words.join(', ')}`];
}
