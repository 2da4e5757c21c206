import { execFileSync } from 'node:child_process';
import { linkSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';

const options = {
  python: { type: 'string', default: 'python3' },
  gigabytes: { type: 'string', default: '1,4' },
  json: { type: 'boolean', default: false },
} as const;

const shardsPerGigabyte = 10;

const execute = (command: string, script: string, ...args: string[]) =>
  execFileSync(command, [path.join(import.meta.dirname, script), ...args], { encoding: 'utf8' });

/** Measures the peak memory of one epoch over sharded datasets of several sizes. All shards link to one file. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const root = mkdtempSync(path.join(tmpdir(), 'hayate-bench-'));
  const results: object[] = [];
  try {
    execute(values.python, 'write_shards.py', root);
    for (const format of ['tar', 'parquet']) {
      for (const gigabytes of values.gigabytes.split(',').map(Number)) {
        const folder = mkdtempSync(path.join(root, format));
        for (let shard = 0; shard < gigabytes * shardsPerGigabyte; shard++)
          linkSync(path.join(root, `shard.${format}`), path.join(folder, `${shard}.${format}`));
        results.push({ format, gigabytes, ...JSON.parse(execute(process.execPath, 'read-epoch.ts', format, folder)) });
      }
    }
  } finally {
    rmSync(root, { recursive: true });
  }
  if (values.json) console.log(JSON.stringify(results));
  else console.table(results);
}
