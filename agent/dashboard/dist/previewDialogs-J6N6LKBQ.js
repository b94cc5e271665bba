import{a as o,b as r}from"/assets/chunk-VA5LTKZJ.js";import"/assets/chunk-UH65GWXW.js";import"/assets/chunk-ZGILT6OC.js";export{o as PreviewSettingsDialog,r as RemovePreviewDialog};
