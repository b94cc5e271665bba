import{a as o,b as r}from"/assets/chunk-FQT3NBIE.js";import"/assets/chunk-KAWM5NW2.js";import"/assets/chunk-K6PHI3H3.js";export{o as PreviewSettingsDialog,r as RemovePreviewDialog};
