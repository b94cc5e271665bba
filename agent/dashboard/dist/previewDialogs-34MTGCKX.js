import{a as o,b as r}from"/assets/chunk-W4TBJWLJ.js";import"/assets/chunk-APITK5RF.js";import"/assets/chunk-FMO3XYYU.js";export{o as PreviewSettingsDialog,r as RemovePreviewDialog};
