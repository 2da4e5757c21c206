/** Writes the results of the committed reports into the docs. With `--check`, fails if they are out of date. */
import { globSync, readFileSync, writeFileSync } from 'node:fs';
import { format, resolveConfig } from 'prettier';
import { isEvidence, readReport, resultsDirectory, root } from './report.ts';
import { withStatus, withTables } from './tables.ts';

process.chdir(root);
const reports = globSync(`${resultsDirectory}/*.json`).map((file) => {
  const report = readReport(file);
  if (isEvidence(report)) return report;
  throw new Error(`${file} is from a dry run or from uncommitted code, and does not count; remove it`);
});

const pages = {
  'docs/benchmarks.md': withTables,
  'docs/status.md': withStatus,
};
for (const [filepath, fill] of Object.entries(pages)) {
  const current = readFileSync(filepath, 'utf8');
  const wanted = await format(fill(current, reports), { ...(await resolveConfig(filepath)), filepath });
  if (wanted === current) continue;
  if (process.argv.includes('--check')) {
    console.error(`out of date: ${filepath}; run \`npm run generate\` and commit it.`);
    process.exitCode = 1;
  } else writeFileSync(filepath, wanted);
}
