import{a as o,b as r}from"/assets/chunk-XLASPFA5.js";import"/assets/chunk-QJIGYF3M.js";import"/assets/chunk-SLTVI2LC.js";export{o as PreviewSettingsDialog,r as RemovePreviewDialog};
