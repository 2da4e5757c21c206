import { Document, isMap, isScalar } from 'yaml';
import { z } from 'zod';
import { values } from './values.ts';

interface Schema {
  properties?: Record<string, Schema>;
  description?: string;
}

/** JSON schema that Helm uses to validate values on install and upgrade. */
export function valuesSchema(): object {
  return z.toJSONSchema(values, { target: 'draft-7', io: 'input' });
}

export function valuesYaml(): string {
  const { global: _, ...defaults } = values.parse({});
  const document = new Document(defaults, { aliasDuplicateObjects: false });
  document.commentBefore =
    ' Generated from charts/values.ts by `npm run generate`. Do not edit: override values with --set or --values.';
  describe(document.contents, valuesSchema(), true);
  return document.toString({ lineWidth: 0 });
}

function describe(node: unknown, schema: Schema, isRoot: boolean): void {
  if (!isMap(node)) return;
  for (const [at, { key, value }] of node.items.entries()) {
    if (!isScalar(key)) continue;
    const field = schema.properties?.[String(key.value)];
    if (field?.description !== undefined) key.commentBefore = comment(field.description);
    if (isRoot && at > 0) key.spaceBefore = true;
    if (field !== undefined) describe(value, field, false);
  }
}

function comment(description: string): string {
  return description
    .split(/(?<=\.) /)
    .flatMap((sentence) => sentence.match(/\S.{0,109}(?= |$)|\S+/g) ?? [])
    .map((line) => ` ${line}`)
    .join('\n');
}
