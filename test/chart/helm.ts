import { spawnSync } from 'node:child_process';
import path from 'node:path';
import { parseAllDocuments } from 'yaml';

export const chart = path.resolve(import.meta.dirname, '../../charts/hayate');

/** Helm's program: `HELM`, else the one on the PATH. */
const program = process.env['HELM'] ?? 'helm';

/** Describes tests that render the chart; they are left out, with the reason, where Helm cannot be run. */
export function describeChart(what: string, tests: () => void): void {
  describe(`${what} @cluster`, function () {
    this.timeout(120_000);
    before(function () {
      if (spawnSync(program, ['version']).status === 0) return;
      console.log('      left out: Helm is neither on the PATH nor named by the variable HELM');
      this.skip();
    });
    tests();
  });
}

/** An object that the chart makes. */
export interface Rendered {
  kind: string;
  metadata: { name: string; namespace?: string; labels: Record<string, string>; annotations?: Record<string, string> };
  [field: string]: unknown;
}

/** Runs `helm COMMAND charts/hayate OPTIONS`, or with another chart, and returns what it prints. */
export function helm(
  command: readonly string[],
  options: readonly string[] = [],
  from = chart,
): { ok: boolean; text: string } {
  const { status, stdout, stderr } = spawnSync(program, [...command, from, ...options], { encoding: 'utf8' });
  return { ok: status === 0, text: `${stdout}${stderr}` };
}

/** Options that set values, each named by its path: `{ 'crds.keep': false }`. */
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
export function the(kind: string, name: string, objects: readonly Rendered[]): Rendered {
  const found = objects.filter((object) => object.kind === kind && object.metadata.name === name);
  if (found.length !== 1) throw new Error(`${found.length} objects are called ${kind} ${name}, not one`);
  return found[0]!;
}
