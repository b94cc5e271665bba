import{c as o}from"/assets/chunk-P2TBATQT.js";import"/assets/chunk-V3ZBT3AK.js";import"/assets/chunk-SDVVDDFW.js";export{o as SourceDialog};
