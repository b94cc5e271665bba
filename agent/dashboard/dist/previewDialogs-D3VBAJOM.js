import{a as o,b as r}from"/assets/chunk-BDGG66OG.js";import"/assets/chunk-43UELSUJ.js";import"/assets/chunk-MTKUYUWZ.js";export{o as PreviewSettingsDialog,r as RemovePreviewDialog};
