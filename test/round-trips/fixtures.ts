import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { writeCase } from './generator.ts';
import { type BuiltCase, type Oracle, runJob } from './round-trip.ts';
import { peerServer, type Server } from './servers.ts';

const fixturesFolder = join(import.meta.dirname, 'fixtures');

export const fixtureNames = () => readdirSync(fixturesFolder);

/**
 * Writes the files of each fixture again, with the peers' losses. To add a fixture, create a folder whose case.json has
 * the `testCase` that a failed run has printed.
 */
export async function writeFixtures(print: (line: string) => void): Promise<void> {
  const root = mkdtempSync(join(tmpdir(), 'hayate-round-trips-'));
  await using peer = peerServer(root);
  for (const name of fixtureNames()) {
    const { testCase } = JSON.parse(readFileSync(join(fixturesFolder, name, 'case.json'), 'utf8')) as BuiltCase;
    const { folder, ...recorded } = await writeCase(peer, testCase, join(root, name));
    rmSync(join(fixturesFolder, name), { recursive: true });
    nameBase(folder, 'base');
    const isNeeded = (file: string) => !['README.md', 'training_args.bin'].includes(basename(file));
    cpSync(folder, join(fixturesFolder, name), { recursive: true, filter: isNeeded });
    writeFileSync(join(fixturesFolder, name, 'case.json'), `${JSON.stringify(recorded, null, 2)}\n`);
    print(`${name}: ${JSON.stringify(recorded.testCase)}`);
  }
  rmSync(root, { recursive: true });
}

/** Copies a fixture to a new folder in `root`. */
export function copyFixture(name: string, root: string): BuiltCase {
  const folder = join(root, name);
  cpSync(join(fixturesFolder, name), folder, { recursive: true });
  nameBase(folder, join(folder, 'base'));
  return { ...JSON.parse(readFileSync(join(folder, 'case.json'), 'utf8')), folder };
}

/** An adapter names its base by an absolute path, which changes when its case is copied. */
function nameBase(caseFolder: string, base: string): void {
  const file = join(caseFolder, 'adapter/adapter_config.json');
  if (!existsSync(file)) return;
  const config = { ...JSON.parse(readFileSync(file, 'utf8')), base_model_name_or_path: base };
  writeFileSync(file, `${JSON.stringify(config, null, 2)}\n`);
}

/**
 * Has Hayate evaluate its own exports. This finds what an export loses. Only the peers find a mistake that the loader
 * shares with the export, a changed vision tower, and wrong rounding.
 */
export function reloadingOracle(hayate: Server, caseFolder: string): Oracle {
  let jobs = 0;
  return {
    loss: async ({ folder: model }) => {
      const name = `${basename(caseFolder)}-reload-${jobs++}`;
      return (await runJob(hayate, { folder: caseFolder, name, steps: 0, parameters: { model } })).finalLoss;
    },
    lossWithTokens: async () => null,
  };
}
