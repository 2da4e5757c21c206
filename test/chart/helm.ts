import { spawnSync } from 'node:child_process';
import path from 'node:path';
import { parseAllDocuments } from 'yaml';
import { skipTest } from '../../worker/engine/testing/skip.ts';

export const chart = path.resolve(import.meta.dirname, '../../charts/hayate');

const program = process.env['HELM'] ?? 'helm';

/** Declares a suite that renders the chart. It is skipped with a message if Helm is unavailable. */
export function describeChart(what: string, tests: () => void): void {
  describe(`${what} @cluster`, function () {
    this.timeout(120_000);
    before(function () {
      if (spawnSync(program, ['version']).status === 0) return;
      skipTest(this, 'Helm was not found; add it to PATH or set HELM');
    });
    tests();
  });
}

/** A rendered Kubernetes object. */
export interface Rendered {
  kind: string;
  metadata: { name: string; namespace?: string; labels: Record<string, string>; annotations?: Record<string, string> };
  [field: string]: unknown;
}

/** Runs `helm COMMAND CHART OPTIONS` and returns its output. */
export function helm(
  command: readonly string[],
  options: readonly string[] = [],
  from = chart,
): { ok: boolean; text: string } {
  const { status, stdout, stderr } = spawnSync(program, [...command, from, ...options], { encoding: 'utf8' });
  return { ok: status === 0, text: `${stdout}${stderr}` };
}

/** Converts values such as `{ 'crds.keep': false }` to --set-json flags. */
export function set(values: Record<string, unknown>): string[] {
  return Object.entries(values).flatMap(([name, value]) => ['--set-json', `${name}=${JSON.stringify(value)}`]);
}

/** The objects of a release named `hayate` in the namespace `here`. */
export function render(
  values: Record<string, unknown> = {},
  options: readonly string[] = [],
  from = chart,
): Rendered[] {
  const all = set({ 'images.registry': 'registry.test/ml', ...values });
  const { ok, text } = helm(['template', 'hayate'], ['--namespace', 'here', ...all, ...options], from);
  if (!ok) throw new Error(text);
  return parseAllDocuments(text)
    .map((document) => document.toJS() as Rendered | null)
    .filter((object) => object !== null);
}

/** The only object of this kind and name. */
export function findObject(kind: string, name: string, objects: readonly Rendered[]): Rendered {
  const found = objects.filter((object) => object.kind === kind && object.metadata.name === name);
  if (found.length !== 1) throw new Error(`expected one ${kind} ${name}, found ${found.length}`);
  return found[0]!;
}
