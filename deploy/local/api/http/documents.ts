import { coreVersions, groupList, resourceList, serverVersion } from '../describe/discovery.ts';
import { openApi } from '../describe/openapi.ts';
import { apiVersionOf, type ResourceType } from '../kinds/resources.ts';

/** The version, discovery and OpenAPI documents, by path. */
export function serverDocuments(types: readonly ResourceType[]): Map<string, object | undefined> {
  const { index, documents } = openApi(types);
  const paths = new Map<string, object | undefined>([
    ['/version', serverVersion],
    ['/api', coreVersions()],
    ['/apis', groupList(types)],
    ['/openapi/v3', index],
  ]);
  for (const type of types) {
    const path = `${type.group === '' ? 'api' : 'apis'}/${apiVersionOf(type)}`;
    paths.set(`/${path}`, resourceList(types, apiVersionOf(type))).set(`/openapi/v3/${path}`, documents.get(path));
  }
  return paths;
}
