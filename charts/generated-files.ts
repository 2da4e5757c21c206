/** Generates the TrainingJob CRD, and the generated parts of the Helm chart and of the guides. */

import { globSync } from 'node:fs';
import path from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { trainingJobCrd } from '@hayate/crds/schema/crd.ts';
import { manifestSchema } from '@hayate/crds/schema/json-schema.ts';
import { version } from '@hayate/crds/version.ts';
import { reservedFields } from '@hayate/crds/workers.ts';
import { permissions, schedulingPermissions } from '@hayate/operator/permissions.ts';
import { stringify } from 'yaml';
import { dashboardJson } from './dashboards/dashboard.ts';
import { fleet } from './dashboards/fleet.ts';
import { job } from './dashboards/job.ts';
import { operator } from './dashboards/operator.ts';
import { policyRules, rbacTable } from './rbac.ts';
import { valuesSchema, valuesYaml } from './values-files.ts';

const root = path.resolve(import.meta.dirname, '..');
const current = (file: string) => readOptional(path.join(root, file));
const yaml = (source: string, value: unknown) =>
  `# Generated from ${source} by \`npm run generate\`. Do not edit.\n${stringify(value, { lineWidth: 0, aliasDuplicateObjects: false })}`;

const dashboards = Object.entries({ fleet, job, operator }).map(([name, dashboard]) => [
  `charts/hayate/dashboards/${name}.json`,
  dashboardJson(dashboard()),
]);
/** Hand-written files that contain Hayate's version number. Only that number is regenerated. */
const versioned = globSync(
  ['README.md', 'docs/**/*.md', 'deploy/tools/npm/README.md', 'deploy/examples/Dockerfile', 'charts/hayate/Chart.yaml'],
  { cwd: root },
);
const versionPattern =
  /(?<=\bhayate(?:-[a-z-]+)?[:-]|hayate --version |^(?:appV|v)ersion: )\d+\.\d+\.\d+(?:-[a-z]+\.\d+)?/gm;

export const chartFiles: Record<string, string> = {
  ...Object.fromEntries(versioned.map((file) => [file, current(file).replace(versionPattern, version)])),
  ...Object.fromEntries(dashboards),
  'crds/trainingjob.schema.json': `${JSON.stringify(manifestSchema(), null, 2)}\n`,
  'crds/trainingjob.yaml': yaml('crds/trainingjob.ts', trainingJobCrd()),
  'charts/hayate/values.yaml': valuesYaml(),
  'charts/hayate/values.schema.json': `${JSON.stringify(valuesSchema(), null, 2)}\n`,
  'charts/hayate/generated/crd.yaml': yaml('crds/trainingjob.ts', trainingJobCrd().spec),
  'charts/hayate/generated/reserved-fields.yaml': yaml('crds/workers.ts', reservedFields),
  'charts/hayate/generated/rules-jobs.yaml': yaml('operator/permissions.ts', policyRules(permissions, 'jobs')),
  'charts/hayate/generated/rules-scheduling.yaml': yaml(
    'operator/permissions.ts',
    Object.fromEntries(
      Object.entries(schedulingPermissions).map(([feature, needed]) => [feature, policyRules(needed)]),
    ),
  ),
  'charts/hayate/generated/runbook.yaml': yaml('docs/guides/runbook.md', runbookSections()),
  'charts/hayate/generated/rules-lease.yaml': yaml('operator/permissions.ts', policyRules(permissions, 'lease')),
  'docs/guides/security.md': withSection(
    current('docs/guides/security.md'),
    rbacTable([...permissions, ...Object.values(schedulingPermissions).flat()]),
  ),
};

/** The runbook's section for each alert, with links reduced to their text. */
function runbookSections(): Record<string, string> {
  const text = current('docs/guides/runbook.md').replace(/\[([^\]]+)\]\([^)]+\)/g, '$1');
  const sections = text.matchAll(/^## (Hayate\w+)\n([^]*?)(?=^## )/gm);
  return Object.fromEntries([...sections].map(([, alert, section]) => [alert!, section!.trim()]));
}

function withSection(document: string, section: string): string {
  const marks = /(<!-- generated from operator\/permissions\.ts -->\n)[^]*?(<!-- end -->)/;
  if (!marks.test(document))
    throw new Error('docs/guides/security.md is missing the markers around its generated table');
  return document.replace(marks, (_, begin: string, end: string) => `${begin}\n${section}\n${end}`);
}
