import { type CorpusOptions, openCorpus, refuseUnclearColumns } from '../corpus/text-dataset.ts';
import { type DataFiles, openFiles } from '../files/files.ts';
import { textExtensions } from '../files/rows.ts';

/** Opens a corpus as `textDataset` does. */
export async function corpusAt(location: DataFiles, options: CorpusOptions): ReturnType<typeof openCorpus> {
  const opened = await openCorpus(await openFiles(location, textExtensions, options), options);
  refuseUnclearColumns(opened.corpus, false);
  return opened;
}
