// The fields of the settings that the user has changed and not saved. They outlast the page.

import { keepUnsaved } from '$lib/state/unsaved';
import type { Form } from './form';

export const edits = $state<{ fields: Partial<Form> }>({ fields: {} });

void keepUnsaved<Partial<Form>>('settings', {
	snapshot: () => (Object.keys(edits.fields).length === 0 ? null : edits.fields),
	restore: (fields) => (edits.fields = fields)
});
