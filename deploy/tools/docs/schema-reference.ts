import { code, prose, table } from './markdown.ts';

/** What a CRD's structural schema and a JSON Schema have in common. */
export interface Schema {
  type?: string;
  description?: string;
  default?: unknown;
  enum?: unknown[];
  required?: string[];
  properties?: Record<string, Schema>;
  items?: Schema;
  'x-kubernetes-preserve-unknown-fields'?: boolean;
  'x-kubernetes-validations'?: { message?: string }[];
}

export const notation =
  'In a type such as `{ name: string, value?: string, … }`, `?` marks an optional field, and `…` allows the other ' +
  'fields of the Kubernetes type.';

/** Renders a section with a table of fields for each object in `schema`. `name` is the field path of `schema`. */
export function schemaSections(schema: Schema, name = ''): string[] {
  if (schema.items !== undefined) return schemaSections(schema.items, `${name}[]`);
  const fields = Object.entries(schema.properties ?? {});
  if (fields.length === 0 || inlineType(schema) !== undefined) return [];
  const pathOf = (key: string) => (name === '' ? key : `${name}.${key}`);
  const rows = fields.map(([key, field]) => [
    hasSection(field) ? `[${code(key)}](#${pathOf(key).toLowerCase().replaceAll(/\W/g, '')})` : code(key),
    typeOf(field),
    schema.required?.includes(key) ? 'required' : defaultOf(field),
    field.description ?? '',
  ]);
  const rules = (schema['x-kubernetes-validations'] ?? []).flatMap(({ message }) =>
    message ? `- ${prose(message)}` : [],
  );
  return [
    ...(name === '' ? [] : [`## ${name}`]),
    table(['field', 'type', 'default', 'description'], rows),
    ...(schema['x-kubernetes-preserve-unknown-fields']
      ? ['All other fields of the Kubernetes type are allowed too.']
      : []),
    ...(rules.length === 0 ? [] : ['Validation rules:', rules.join('\n')]),
    ...fields.flatMap(([key, field]) => schemaSections(field, pathOf(key))),
  ];
}

const hasSection = (schema: Schema): boolean => schemaSections(schema).length > 0;

/** Formats an object schema as a one-line type. Returns undefined if the object needs a table of fields instead. */
function inlineType(schema: Schema): string | undefined {
  const fields = Object.entries(schema.properties ?? {});
  const isBare = (field: Schema) =>
    [field.description, field.default, (field.items ?? field).properties].every((each) => each === undefined);
  if (fields.length === 0 || schema['x-kubernetes-validations'] || !fields.every(([, field]) => isBare(field)))
    return undefined;
  const typed = fields.map(([key, field]) => {
    const mark = schema.required?.includes(key) ? '' : '?';
    return `${key}${mark}: ${field.enum?.map((value) => JSON.stringify(value)).join(' | ') ?? typeOf(field)}`;
  });
  const others = schema['x-kubernetes-preserve-unknown-fields'] ? ', …' : '';
  return code(`{ ${typed.join(', ')}${others} }`);
}

function typeOf(schema: Schema): string {
  const { type = 'any', items, enum: values } = schema;
  if (values !== undefined) return values.map((value) => code(String(value))).join(', ');
  return items === undefined ? (inlineType(schema) ?? type) : `list of ${typeOf(items)}`;
}

function defaultOf({ default: value, properties }: Schema): string {
  return value === undefined || properties !== undefined
    ? ''
    : code(JSON.stringify(value, null, 1).replaceAll(/\s+/g, ' '));
}
