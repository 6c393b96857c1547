/** The page's part of the title of the window. */
export const windowTitle = $state({ page: '' });
