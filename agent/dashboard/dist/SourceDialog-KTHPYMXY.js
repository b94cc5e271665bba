import{c as o}from"/assets/chunk-UYGP7BLA.js";import"/assets/chunk-3VGAU3KE.js";import"/assets/chunk-HO2TDIFV.js";export{o as SourceDialog};
