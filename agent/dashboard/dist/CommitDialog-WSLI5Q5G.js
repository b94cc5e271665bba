import{d as o}from"/assets/chunk-FKIUBLMU.js";import"/assets/chunk-5ILILFU5.js";import"/assets/chunk-TGQYGTTM.js";import"/assets/chunk-SDVVDDFW.js";export{o as CommitDialog};
